package volumes

import (
	"errors"
	"io"
	"os"
	"slices"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/ipc/api"
	"colloid.net/ipc/volumepb"
)

// draftFile is an archive that nobody reads until it is complete.
type draftFile struct{ *os.File }

func (f draftFile) reset() error {
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return err
	}
	return f.Truncate(0)
}

// failedExport is an error that volumed has reported.
type failedExport struct{ error }

func (e failedExport) Unwrap() error { return e.error }

// downloadIntact is like download, but leaves out the files with lost sectors. Finding those reads the whole volume, so it does that
// only once some are known.
func (c *Client) downloadIntact(cell string, request *volumepb.Request, label string, size uint64, to io.Writer) error {
	request.AcceptDamage = request.AcceptDamage || c.hasAlarm(api.AlarmVolumeSectorsLost)
	err := c.download(cell, request, label, size, to)
	if !errors.As(err, new(failedExport)) || request.AcceptDamage {
		return err
	}

	hasLostSectors := c.awaitLostSectors()
	if !hasLostSectors {
		return err
	}

	draft, isDraft := to.(draftFile)
	if !isDraft {
		return exit.WithLine(err, "  The export has found damaged sectors. Repeat the command, which then leaves their files out.")
	}
	if err := draft.reset(); err != nil {
		return err
	}

	request.AcceptDamage = true
	return c.download(cell, request, label, size, to)
}

// awaitLostSectors reports whether a read that has just failed has raised an alarm about lost data.
func (c *Client) awaitLostSectors() bool {
	const alarmDelayMax = 5 * time.Second
	if !c.isSynchronous() {
		return false
	}

	err := c.session.Await(c.ctx, client.Within(alarmDelayMax, func() (bool, error) {
		if err := c.refresh(); err != nil {
			return false, err
		}
		return c.hasAlarm(api.AlarmVolumeSectorsLost) || c.hasAlarm(api.AlarmVolumeSnapshotDamaged), nil
	}))
	return err == nil
}

func (c *Client) hasAlarm(code api.AlarmCode) bool {
	return slices.ContainsFunc(c.status.Alarms, func(a api.Alarm) bool { return a.Volume == c.Name && a.Code == code })
}
