package volumed

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/diskbudget"
	"colloid.net/volumed/disk"
	"colloid.net/volumed/replica"
	"colloid.net/volumed/snapshot"
)

const spaceRemedy = "\n  See `colloid volumes df`, and free some space, for instance with `colloid volumes rm-snapshot`."

const volumeSpaceRemedy = "\n  Raise its size= if it has one, or free space on its hosts: " + diskbudget.VolumesRule +
	".\n  See `colloid volumes df`."

// errNoRoomForUndo does not advise deleting snapshots, because the largest is usually the one that is to be restored.
var errNoRoomForUndo = errors.New("nothing was changed, because the host's disk has too little free space to save the current data\n" +
	"  See `colloid volumes df`, and free some space.")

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

	r.LowerReserve(d)
	return nil
}

// shortfall returns by how many bytes a file system must grow to take further bytes and inodes. Growth adds both.
func shortfall(volume *unix.Statfs_t, bytes, inodes int64) int64 {
	bytesPerInode := int64(volume.Blocks) * volume.Bsize / int64(max(volume.Files, 1))
	missing := max(0, bytes-int64(volume.Bavail)*volume.Bsize, (inodes-int64(volume.Ffree))*bytesPerInode)
	return missing + missing/8 // for ext4's own tables
}

// checkFit fails unless the file system could hold so many bytes and inodes instead of its files. One that grows is limited only by
// the room of its hosts. Nothing is known of one that is not mounted.
func (c *contents) checkFit(bytes, inodes int64, grows bool) error {
	const withheldAlways = 4096 // blocks
	if c.Blocks == 0 || (grows && c.withheld <= withheldAlways) {
		return nil
	}
	if grows {
		inodes = 0
	}

	empty := c.Statfs_t
	empty.Bavail = c.Blocks - min(c.withheld, c.Blocks)
	empty.Ffree = c.Files
	if missing := shortfall(&empty, bytes, inodes); missing > 0 {
		return fmt.Errorf("nothing was changed, because the volume lacks %d MiB for the new data%s", missing>>20+1, volumeSpaceRemedy)
	}
	return nil
}

// stage unpacks a snapshot for a restore. It evicts no snapshot for one that would not fit anyway.
func (w *worker) stage(ctx context.Context, s *snapshot.Snapshot) error {
	return w.withRoomFor(s, func() error { return w.replica.Stage(ctx, s) })
}

// withRoomFor runs work if the disk can hold the files of a snapshot.
func (w *worker) withRoomFor(s *snapshot.Snapshot, work func() error) error {
	bytes, _, err := s.Footprint(w.replica.Store)
	if err != nil {
		return err
	}
	return w.withRoom(bytes, work)
}

// withRoom runs work if the disk can hold files of some size.
func (w *worker) withRoom(bytes int64, work func() error) error {
	_, evictable := w.replica.Evictable()
	err := disk.CheckSpace(w.directory, bytes-evictable, w.replica.Store.Reserve)
	if err == nil {
		err = w.replica.WithRoom(work)
	}
	if disk.IsFull(err) {
		return fmt.Errorf("nothing was changed, because the host's disk has too little free space to unpack %d MiB%s", bytes>>20+1, spaceRemedy)
	}

	return err
}
