package archive

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"colloid.net/internal/ratelog"
	"colloid.net/ipc/api"
	"colloid.net/ipc/blocks"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/filereplica"
	"colloid.net/volumed/volume"
)

const (
	// outageMax is how long a download waits for its backup unit, whose host may be restarting.
	outageMax   = 5 * time.Minute
	redialDelay = time.Second
	// unitTimeout is how long a unit may send nothing. The unit gives up on a silent destination sooner.
	unitTimeout = 11 * time.Minute
	// breaksMax ends a download that can connect, but never finishes.
	breaksMax = 100
)

// ErrUnitAway reports that a download has given up on its backup unit.
var ErrUnitAway = errors.New("the host that reads the backup does not answer, or refuses the request")

// Download reads the backup that the transfer of a request names.
type Download struct {
	Host    *volume.Host
	Replica *filereplica.Replica // gets the progress
	Request *volumepb.Request
	Result  *volumepb.Reply // gets the description of any damage
}

// ReadDisk reads a disk image, as [blocks.Receiver.Read] does. It sets the receiver's Size and Skip. After an interruption it
// reads the image again, so Present must show the blocks that Put has got.
func (d Download) ReadDisk(ctx context.Context, to blocks.Receiver) (covered blocks.Set, err error) {
	if !blocks.ValidImageSize(d.Request.DiskSize) {
		return nil, ErrInvalidDiskSize
	}

	var position, furthest, received int64
	advance := func(bytes int64) {
		position += bytes
		d.Replica.Progress.Add(uint64(max(0, position-furthest)))
		furthest = max(furthest, position)
	}

	put := to.Put
	to.Size = d.Request.DiskSize
	to.Skip = advance
	to.Put = func(offset int64, data []byte) error {
		received += int64(len(data))
		advance(int64(len(data)))
		return put(offset, data)
	}

	err = d.read(ctx, func(unit io.ReadWriter) (err error) {
		position = 0
		covered, err = to.Read(unit)
		return err
	})
	if damage, ok := errors.AsType[*blocks.DamageError](err); ok {
		d.Result.Damaged = true
		d.Result.Fallback = damage.Fallback
	}
	if err == nil {
		d.Replica.Note("fetched %d MiB of a backup with %d MiB", received>>20, position>>20)
	}
	return covered, err
}

// read passes the unit's reply to receive, and does so again after an interruption.
func (d Download) read(ctx context.Context, receive func(unit io.ReadWriter) error) error {
	t, err := api.ParseTransfer(d.Request.Transfer)
	if err != nil {
		return err
	}
	if t.Target != d.Request.Group {
		return errors.New("the transfer is for another volume")
	}

	var hasUnitFailed bool
	for answered, breaks := time.Now(), 0; ; {
		var unit unitStream
		err := unit.serve(ctx, d.Host, t, receive)
		isUnitError := errors.As(unit.failure, new(*api.ReplyError))
		if unit.hasAnswered {
			answered = time.Now()
			breaks++
		}

		// A unit also reports an error when its host shuts down, or the destination is briefly away. Damage fails twice in a row.
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case err == nil, unit.failure == nil, isUnitError && hasUnitFailed:
			return err
		case time.Since(answered) > outageMax, breaks > breaksMax:
			return fmt.Errorf("%w: %v\n  See `colloid status`, or choose another host with --cell.", ErrUnitAway, unit.failure)
		}

		hasUnitFailed = isUnitError
		ratelog.Warn("the download of a backup was interrupted, and will continue", "volume", t.Target, "error", unit.failure)
		select {
		case <-time.After(redialDelay):
		case <-ctx.Done():
		}
	}
}

// unitStream is one connection to a backup unit. It remembers its own failure, which its reader would take for damage.
type unitStream struct {
	reply       io.Reader
	answers     io.Writer
	hasAnswered bool
	failure     error
}

func (s *unitStream) serve(ctx context.Context, host *volume.Host, t api.Transfer, receive func(io.ReadWriter) error) error {
	file := host.DialUnit(ctx, t)
	if file == nil {
		s.failure = api.ErrNoBackupUnit
		return s.failure
	}
	defer file.Close()
	defer context.AfterFunc(ctx, func() { file.Close() })()

	stream := volume.IdleFile{File: file, Timeout: unitTimeout}
	s.answers = stream
	s.reply, s.failure = api.CallBackupUnit(stream, t.String())
	if s.failure != nil {
		return s.failure
	}
	return receive(s)
}

func (s *unitStream) Read(p []byte) (int, error) {
	n, err := s.reply.Read(p)
	s.hasAnswered = s.hasAnswered || n > 0
	if err != nil && err != io.EOF {
		s.failure = err
	}
	return n, err
}

func (s *unitStream) Write(p []byte) (int, error) {
	n, err := s.answers.Write(p)
	if err != nil {
		s.failure = err
	}
	return n, err
}
