package snapshotvolume

import (
	"context"
	"fmt"

	"colloid.net/internal/diskbudget"
	"colloid.net/volumed/disk"
	"colloid.net/volumed/filereplica"
	"colloid.net/volumed/filesnapshot"
	"colloid.net/volumed/volume"
)

// prepareUndo makes sure that the disk can hold a snapshot of data that a running workload still uses. How much of that
// is new shows only by storing it, so unless all of its bytes would fit, this calls take for an automatic snapshot. The
// snapshot after the workload has stopped then adds little, and may use a part of the reserve until the next turn.
func prepareUndo(r *filereplica.Replica, directory string, bytes int64, take func() error) error {
	d, err := diskbudget.Measure(directory)
	if err != nil {
		return err
	}

	reserve := disk.Reserve(d, r.Store.Reserve)
	if d.Free-reserve < bytes {
		if err := take(); disk.IsFull(err) {
			return volume.ErrNoRoomForUndo
		}
	}

	r.LowerReserve(d)
	return nil
}

// stage unpacks a snapshot for a restore. It evicts no snapshot for one that would not fit anyway.
func (w *worker) stage(ctx context.Context, s *filesnapshot.Snapshot) error {
	return w.withRoomFor(s, func() error { return w.replica.Stage(ctx, s) })
}

// withRoomFor runs work if the disk can hold the files of a snapshot.
func (w *worker) withRoomFor(s *filesnapshot.Snapshot, work func() error) error {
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
		return fmt.Errorf("nothing was changed, because the host's disk has too little free space to unpack %d MiB%s", bytes>>20+1, volume.SpaceRemedy)
	}

	return err
}
