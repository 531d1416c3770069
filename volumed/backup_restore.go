package volumed

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/diskbudget"
	"colloid.net/internal/ratelog"
	"colloid.net/ipc/blocks"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/cas"
	"colloid.net/volumed/disk"
	"colloid.net/volumed/holder"
	"colloid.net/volumed/replica"
	"colloid.net/volumed/snapshot"
)

const (
	// preparedLifetime is how long a verified disk image waits for its restore, while those of other volumes are downloaded.
	preparedLifetime = 6 * time.Hour
	// restoreDestination keeps the snapshot with which a disk image was compared. The IDs of backup destinations are odd.
	restoreDestination = 2
)

var errInvalidDiskSize = errors.New("the backup has an invalid size")

// preparedDisk is the backup of a synchronous volume between OPERATION_RECEIVE and OPERATION_RESTORE.
type preparedDisk struct {
	stagedDisk
	content  []byte // see volumepb.Request
	snapshot uint64 // with which it was compared, or 0
	received time.Time
}

// needed returns the space that writing the image takes, with a margin for the extents that it fills only in part.
func (p *preparedDisk) needed() int64 { return p.differingBytes + p.differingBytes/16 }

// restoresBlocks reports whether a request for a synchronous volume replaces its device with a disk image. A copy of a project gets
// only the image's files, because its free blocks can contain data that the copy must not see.
func restoresBlocks(q *volumepb.Request) bool { return q.DiskSize != 0 && q.Project == "" }

// serveDiskRestore answers the requests for which restoresBlocks is true.
func (v *syncVolume) serveDiskRestore(ctx context.Context, conn *volumepb.Conn, q *volumepb.Request, result *volumepb.Reply) error {
	if !blocks.ValidImageSize(q.DiskSize) {
		return errInvalidDiskSize
	}
	if q.Operation == volumepb.Operation_OPERATION_RECEIVE {
		return v.receiveDisk(ctx, conn, q, result)
	}

	return v.do(ctx, func(ctx context.Context, _ *volumepb.History) error {
		if v.prepared != nil && !bytes.Equal(v.prepared.content, q.Content) {
			v.dropPrepared()
		}

		switch q.Operation {
		case volumepb.Operation_OPERATION_PREPARE:
			result.Found = v.hasStagedBlocks(ctx)
			return nil
		case volumepb.Operation_OPERATION_RESTORE:
			return v.restoreDisk(ctx, conn, q, result)
		}
		return fmt.Errorf("unknown operation %d", q.Operation)
	})
}

// receiveDisk verifies a disk image and checks for space, while the workloads and the volume's snapshots go on.
func (v *syncVolume) receiveDisk(ctx context.Context, conn *volumepb.Conn, q *volumepb.Request, result *volumepb.Reply) error {
	p := &preparedDisk{content: q.Content}
	err := v.do(ctx, func(ctx context.Context, _ *volumepb.History) error {
		v.dropPrepared()
		taken, err := v.snapshot(ctx, scheduled)
		if err != nil {
			ratelog.Warn("cannot take a snapshot, so the backup is compared with the present data", "volume", v.name, "error", err)
		}

		p.snapshot = taken.ID
		return v.checkDiskFit(ctx, q)
	})
	if err != nil {
		return err
	}

	err = v.withSession(ctx, func(s *holder.Session) error {
		// If the volume is unreadable, the image has the size 0, so all blocks differ.
		image, err := s.Open(p.snapshot)

		// Without undo, the snapshot could give way in the middle of the restore, and there would be no way back.
		if err == nil && p.snapshot != 0 && !q.Discard {
			err = s.Keep(restoreDestination, p.snapshot, 0)
			if err == nil {
				p.file, err = os.OpenFile(v.directory, os.O_RDWR|unix.O_TMPFILE, 0o600)
			}
		}
		if err != nil {
			slog.Warn("cannot keep the verified blocks, so the backup will be downloaded again", "volume", v.name, "error", err)
		}

		fits := func() bool { return spareSpace(v.directory) > p.needed() }
		return withDiskStream(conn, result, func(stream io.Reader) error {
			return p.receive(stream, q.DiskSize, zeroPadded{s, image.Size}, fits)
		})
	})
	if err == nil {
		err = v.checkUndoSpace(ctx, q, p.needed())
	}

	result.Found = p.file != nil
	result.Needed = uint64(p.needed())
	p.received = time.Now()
	return v.do(v.ctx, func(context.Context, *volumepb.History) error {
		if v.prepared != nil {
			v.prepared.discard() // that of a concurrent request
		}

		v.prepared = p
		signal(v.wake) // see nextStep
		if err != nil {
			v.dropPrepared()
		}
		return err
	})
}

// spareSpace returns the bytes that a temporary file may take without displacing snapshots.
func spareSpace(directory string) int64 {
	space, err := diskbudget.Measure(directory)
	if err != nil {
		ratelog.Warn("cannot measure the free space, so the disk counts as full", "error", err)
	}

	return space.Room(diskbudget.History)
}

// withDiskStream passes the disk image that follows a request to read, and describes any damage in the reply.
func withDiskStream(conn *volumepb.Conn, result *volumepb.Reply, read func(stream io.Reader) error) error {
	stream := upload(conn)
	defer stream.Close()

	err := read(stream)
	if damage, ok := errors.AsType[*blocks.DamageError](err); ok {
		result.Damaged = true
		result.Fallback = damage.Fallback
	}
	if err == nil {
		_, _ = io.Copy(io.Discard, stream) // the checksum has shown that nothing is missing
	}
	return err
}

// checkDiskFit fails if the volume may not hold the data of a disk image. The device of a volume without a quota grows to fit.
func (v *syncVolume) checkDiskFit(ctx context.Context, q *volumepb.Request) error {
	present, err := v.measureIfMounted(ctx)
	if err != nil || q.Size <= present.snapshot(scheduled).Bytes {
		return err
	}
	return present.checkFit(int64(min(q.Size, archiveMax)), 0, v.desired().Grows)
}

// hasStagedBlocks reports whether the prepared image can be restored without its stream. The caller has the turn.
func (v *syncVolume) hasStagedBlocks(ctx context.Context) bool {
	if v.prepared == nil || v.prepared.file == nil {
		return false
	}

	listing, err := v.list(ctx)
	if err != nil {
		ratelog.Warn("cannot list the snapshots, so the backup will be downloaded again", "volume", v.name, "error", err)
	}

	s, exists := listing.Find(v.prepared.snapshot)
	return exists && !s.IsUntrusted && !s.MayLackBlocks
}

// dropPrepared frees the space of the prepared image, if there is one. The caller has the turn.
func (v *syncVolume) dropPrepared() {
	if v.prepared == nil {
		return
	}

	v.prepared.discard()
	v.prepared = nil

	ctx, cancel := context.WithTimeout(v.ctx, dialTimeout)
	defer cancel()
	if err := v.withSession(ctx, func(s *holder.Session) error { return s.Keep(restoreDestination, 0, 0) }); err != nil {
		slog.Info("the snapshot of a prepared restore stays until it expires", "volume", v.name, "error", err)
	}
}

// expirePrepared drops the image of a restore that was abandoned, or whose space the volumes need. The caller has the turn.
func (v *syncVolume) expirePrepared() {
	switch p := v.prepared; {
	case p == nil:
	case time.Since(p.received) > preparedLifetime:
		v.dropPrepared()
	case spareSpace(v.directory) < p.needed():
		p.discard()
	}
}

// restoreDisk replaces the device with the prepared image, or with the one that follows the request.
func (v *syncVolume) restoreDisk(ctx context.Context, conn *volumepb.Conn, q *volumepb.Request, result *volumepb.Reply) error {
	if err := v.checkDiskFit(ctx, q); err != nil {
		return err
	}
	if !q.Streamed && !v.hasStagedBlocks(ctx) {
		return errors.New("nothing was changed, because the downloaded blocks had to give way to other data\n" +
			"  Repeat the command.")
	}

	needed := int64(min(q.Size, archiveMax))
	if v.prepared != nil {
		needed = v.prepared.needed()
	}

	err := v.importBlocks(ctx, q, q.DiskSize, needed, func(device *holder.Session) error {
		if !q.Streamed {
			return v.applyStaged(ctx, device)
		}
		if err := v.freeSurplus(device, q); err != nil {
			return err
		}
		return withDiskStream(conn, result, func(stream io.Reader) error { return writeStream(device, stream, q.DiskSize) })
	})
	if !isTemporary(err) {
		v.dropPrepared()
	}
	if err == nil {
		v.replica.Note("restored a backup of snapshot %.6x", q.Content)
	}
	return err
}

// freeSurplus frees old data before a restore without undo, because the hosts may lack the space for both the old and the new.
func (v *syncVolume) freeSurplus(device blockDevice, q *volumepb.Request) error {
	switch {
	case !q.Discard:
		return nil
	case v.prepared == nil:
		return zeroOutside(device, nil)
	}
	return zeroOutside(device, v.prepared.covered)
}

func (v *syncVolume) applyStaged(ctx context.Context, device *holder.Session) error {
	return v.withSession(ctx, func(s *holder.Session) error {
		image, err := s.Open(v.prepared.snapshot)
		if err != nil {
			return fmt.Errorf("open the snapshot that the backup was compared with: %w", err)
		}

		changes, err := s.Changes(v.prepared.snapshot, 0)
		if err != nil {
			return fmt.Errorf("list the blocks changed since the comparison: %w", err)
		}

		changed := blocks.Set{}
		for _, r := range changes {
			if !blocks.Range(r).Fits(blocks.ImageMax) {
				return errors.New("blockd has sent an invalid range")
			}
			changed.Add(blocks.Range(r))
		}
		return v.prepared.apply(countingDevice{device, v.replica}, zeroPadded{s, image.Size}, changed)
	})
}

// countingDevice reports its writes as the progress of a replica.
type countingDevice struct {
	blockDevice
	replica *replica.Replica
}

func (d countingDevice) WriteAt(p []byte, offset int64) (int, error) {
	d.replica.Progress.Add(uint64(len(p)))
	return d.blockDevice.WriteAt(p, offset)
}

// readDiskFiles stores the files of the disk image that follows a request as a snapshot. mountd provides a temporary file for the
// image, and then checks and mounts it.
func (d *Daemon) readDiskFiles(ctx context.Context, conn *volumepb.Conn, r *replica.Replica, store *cas.Store, q *volumepb.Request,
	result *volumepb.Reply) (s *snapshot.Snapshot, err error) {
	if !blocks.ValidImageSize(q.DiskSize) {
		return nil, errInvalidDiskSize
	}

	directory := mountdDirectory(d.process.Directory)
	mountd, err := holder.Dial(directory)
	if err != nil {
		return nil, errors.New("the backup is a disk image, which only a host that allows synchronous volumes can read\n" +
			"  Run `colloid cluster policy add mountd 'sync_volumes true'`.")
	}
	defer mountd.Close()

	image, _, err := mountd.Access(holder.Request{Action: holder.Stage, Group: q.Group})
	if err != nil {
		return nil, fmt.Errorf("ask mountd for a temporary disk image: %w", err)
	}
	defer image.Close()

	if err := image.Truncate(q.DiskSize); err != nil {
		return nil, err
	}

	write := func(offset int64, data []byte) error {
		if spareSpace(directory) < int64(len(data)) {
			return disk.ErrFull
		}
		_, err := image.WriteAt(data, offset)
		return err
	}
	err = withDiskStream(conn, result, func(stream io.Reader) error {
		_, err := blocks.Read(stream, q.DiskSize, write)
		return err
	})
	if err != nil {
		return nil, err
	}

	err = borrow(ctx, mountd, holder.Request{Action: holder.Attach}, func(root string, _ holder.Grant) (err error) {
		scanner := snapshot.NewScanner(store, root, r.Temporary())
		scanner.Progress = func(bytes int) { r.Progress.Add(uint64(bytes)) }
		s, err = scanner.TakeUnrelated(ctx)
		if err != nil {
			return err
		}
		return confirmReads(root)
	})
	return s, err
}
