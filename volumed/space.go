package volumed

import (
	"context"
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
		return fmt.Errorf("nothing was changed, because the host's disk has no room to save the present data: %s", spaceRemedy)
	}

	r.Store.Reserve = min(reserve, diskbudget.Images.Of(d.Total))
	return nil
}

// prepareRestore fails if a restore would run out of space. The workloads keep running.
func (h *history) prepareRestore(ctx context.Context, s *snapshot.Snapshot, want *volumepb.History) error {
	bytes, inodes, err := s.Footprint(h.replica.Store)
	if err != nil {
		h.repair(ctx, want)
		bytes, inodes, err = s.Footprint(h.replica.Store)
	}
	if err != nil {
		return err
	}

	return h.daemon.withMount(ctx, h.name, false, func(view string) error {
		var volume unix.Statfs_t
		if err := unix.Statfs(view, &volume); err != nil {
			return err
		}
		if err := h.checkGrowth(shortfall(&volume, bytes, inodes), want.Grows); err != nil {
			return err
		}

		used := int64(volume.Blocks-volume.Bfree) * volume.Bsize
		return prepareUndo(h.replica, h.directory, used, func() error { return h.capture(ctx, view, "") })
	})
}

// shortfall returns by how many bytes a file system must grow to take further bytes and inodes. Growth adds both.
func shortfall(volume *unix.Statfs_t, bytes, inodes int64) int64 {
	bytesPerInode := int64(volume.Blocks) * volume.Bsize / int64(max(volume.Files, 1))
	missing := max(0, bytes-int64(volume.Bavail)*volume.Bsize, (inodes-int64(volume.Ffree))*bytesPerInode)
	return missing + missing/8 // for ext4's own tables
}

// checkGrowth fails unless the volume can get some more bytes, as far as this host can tell.
func (h *history) checkGrowth(bytes int64, grows bool) error {
	const refusal = "nothing was changed, because the volume has no room for the snapshot beside its present data"
	if bytes == 0 {
		return nil
	}
	if !grows {
		return fmt.Errorf("%s: raise its size= by at least %d MiB", refusal, bytes>>20+1)
	}

	d, err := diskbudget.Measure(h.directory)
	if err != nil {
		return err
	}
	if d.Room(diskbudget.Volumes) < bytes {
		return fmt.Errorf("%s, and the host's disk has none to grow it by %d MiB: %s", refusal, bytes>>20+1, spaceRemedy)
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
