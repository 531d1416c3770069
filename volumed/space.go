package volumed

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/diskbudget"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/disk"
	"colloid.net/volumed/replica"
	"colloid.net/volumed/snapshot"
)

const spaceRemedy = "see `colloid volume df`, and free some space, for instance with `colloid volume rm-snapshot`"

var errNoRoomForUndo = errors.New("nothing was changed, because the host's disk has no room to save the present data: " +
	spaceRemedy)

// trimmer keeps a replica's snapshots within the disk's budget.
type trimmer struct{ due time.Time }

func (t *trimmer) run(r *replica.Replica, name string) {
	// A disk can stay short for months, and each attempt reads the snapshots' lists of files.
	const restFactor = 100

	began := time.Now()
	if began.Before(t.due) {
		return
	}
	if err := r.Trim(); err != nil {
		slog.Warn("cannot remove old snapshots", "volume", name, "error", err)
	}

	if r.IsShort() {
		t.due = time.Now().Add(restFactor * time.Since(began))
	}
}

// prepareUndo makes sure that the disk can hold a snapshot of data that a running workload still uses. How much of that
// is new shows only by storing it, so unless all of its bytes would fit, this calls take for an automatic snapshot. The
// snapshot after the workload has stopped then adds little, and may use a part of the reserve until the next turn.
func prepareUndo(r *replica.Replica, directory string, bytes int64, take func() error) error {
	d, err := diskbudget.Measure(directory)
	if err != nil {
		return err
	}

	reserve := disk.Reserve(d, r.Store.Reserve)
	if d.Free-reserve < bytes && disk.IsFull(take()) {
		return errNoRoomForUndo
	}

	lowerReserve(r, d)
	return nil
}

// lowerReserve lets snapshots use a part of the reserve of their disk until the next turn.
func lowerReserve(r *replica.Replica, d diskbudget.Disk) {
	r.Store.Reserve = min(disk.Reserve(d, r.Store.Reserve), diskbudget.Images.Of(d.Total))
}

// shortfall returns by how many bytes a file system must grow to take further bytes and inodes. Growth adds both.
func shortfall(volume *unix.Statfs_t, bytes, inodes int64) int64 {
	bytesPerInode := int64(volume.Blocks) * volume.Bsize / int64(max(volume.Files, 1))
	missing := max(0, bytes-int64(volume.Bavail)*volume.Bsize, (inodes-int64(volume.Ffree))*bytesPerInode)
	return missing + missing/8 // for ext4's own tables
}

// emptied describes a file system as it would be without its files.
func emptied(volume unix.Statfs_t) *unix.Statfs_t {
	volume.Bavail += volume.Blocks - volume.Bfree
	volume.Ffree = volume.Files
	return &volume
}

// checkGrowth fails unless the volume can get some more bytes on this host and on a majority. It assumes that each host
// keeps replicas and snapshots on one disk.
func (h *history) checkGrowth(ctx context.Context, bytes int64, want *volumepb.History) error {
	const refusal = "nothing was changed, because the new data does not fit in the volume"
	if bytes == 0 {
		return nil
	}
	if !want.Grows {
		return fmt.Errorf("%s: raise its size= by at least %d MiB", refusal, bytes>>20+1)
	}

	own, err := diskbudget.Measure(h.directory)
	if err != nil {
		return err
	}
	if own.Room(diskbudget.Volumes) < bytes {
		return fmt.Errorf("%s, and the host's disk has no room to grow it by %d MiB: %s", refusal, bytes>>20+1, spaceRemedy)
	}

	err = h.onMajority(ctx, want, func(peer replica.Peer) error {
		request := &volumepb.Request{Operation: volumepb.Operation_OPERATION_HISTORY, Group: h.name, Synchronous: true, Usage: true}
		reply, err := peer.Call(request, nil)
		if err != nil {
			return err
		}

		theirs := diskbudget.Disk{Free: int64(reply.Usage.GetDiskFree()), Total: int64(reply.Usage.GetDiskSize())}
		if theirs.Room(diskbudget.Volumes) < bytes {
			return disk.ErrFull
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("%s, and it cannot grow by %d MiB (%w): %s", refusal, bytes>>20+1, err, spaceRemedy)
	}

	return nil
}

// stage unpacks a snapshot for a restore. It evicts no snapshot for one that would not fit anyway.
func (w *worker) stage(ctx context.Context, s *snapshot.Snapshot) error {
	bytes, _, err := s.Footprint(w.replica.Store)
	if err != nil {
		return err
	}

	_, evictable := w.replica.Evictable()
	err = disk.CheckSpace(w.directory, bytes-evictable, w.replica.Store.Reserve)
	if err == nil {
		err = w.replica.WithRoom(func() error { return w.replica.Stage(ctx, s) })
	}
	if disk.IsFull(err) {
		return fmt.Errorf("nothing was changed, because the host's disk has no room to unpack %d MiB: %s", bytes>>20+1, spaceRemedy)
	}

	return err
}
