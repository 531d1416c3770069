package volumes

import (
	"context"
	"errors"
	"io"
	"slices"
	"time"

	"colloid.net/cli/client"
	"colloid.net/ipc/api"
)

// quietWait is how long a volume may take to be served before the operator learns why.
const quietWait = 10 * time.Second

// Import replaces the data of a volume group like "colloid volume import".
type Import struct {
	Name    string
	Bytes   uint64        // an estimate of the archive's size
	IsNew   bool          // the group has no earlier data, and may not exist yet
	Timeout time.Duration // for the group to be served, and for its replication
	// Open returns the archive. It is called only once the group is served.
	Open func() (io.ReadCloser, error)
}

// Run imports the archive, and waits until it is replicated.
func (i Import) Run(ctx context.Context, s *client.Session) error {
	c := &volumeClient{VolumeStatus: api.VolumeStatus{Name: i.Name}, ctx: ctx, app: s.App, session: s, timeout: i.Timeout, noUndo: i.IsNew}
	for began := time.Now(); ctx.Err() == nil && time.Since(began) < i.Timeout; time.Sleep(volumePollInterval) {
		status, err := s.Status(false)
		if err != nil {
			return err
		}
		if slices.Contains(volumeNames(status), i.Name) {
			break
		}
	}

	release, err := c.borrow()
	if err != nil {
		return err
	}
	defer release()

	archive, err := i.Open()
	if err != nil {
		return err
	}
	defer archive.Close()

	// The estimate counts the holes in files, so it must not get a backup refused.
	return c.importArchive(archive, i.Bytes, 0)
}

// borrow waits until the volume is served, and makes its owner serve it until release even if no workload uses it.
func (c *volumeClient) borrow() (release func(), err error) {
	var loan *api.Stream
	var lender, reported string
	began := time.Now()

	release = func() {
		if loan != nil {
			loan.Close()
		}
	}

	err = c.await("a cell to serve it", func() (isServed bool, err error) {
		if c.Owner != lender && c.Owner != "" {
			release()
			lender = c.Owner
			open := api.StreamOpen{Kind: api.StreamVolume, Cell: VolumeCellID(lender), Name: api.VolumeStreamWrite + c.Name}
			loan, err = c.session.Dialer.OpenStream(open)
		}

		// A new cluster may lack the labels or the host policy that the workload needs.
		reason := (&Fill{Workloads: c.Workloads}).whyUnused(c.status)
		if !c.Serving && reason != reported && time.Since(began) > quietWait {
			reported = reason
			c.app.Talk("waiting for a cell to serve volume %s%s", c.Name, reason)
		}

		return c.Serving || c.State == api.VolumeDamaged, err
	})
	if err != nil {
		release()
	}

	return release, err
}

// Size formats a number of bytes.
func Size(bytes uint64) string { return volumeSize(bytes) }

// droppedError is the error of an import or a restore that has succeeded, except for some attributes of files.
type droppedError struct{ error }

func (e droppedError) Unwrap() error { return e.error }

// IsDropped reports whether Import.Run has put the data in place despite an error.
func IsDropped(err error) bool { return errors.As(err, new(droppedError)) }
