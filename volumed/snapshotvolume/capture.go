package snapshotvolume

import (
	"context"
	"errors"
	"time"

	"colloid.net/internal/diskbudget"
	"colloid.net/internal/workload"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/cas"
	"colloid.net/volumed/filereplica"
	"colloid.net/volumed/volume"
)

// frequentInterval is the default interval of backups. A scheduled backup takes no snapshot of its own from a snapshot volume with a
// longer one, which was chosen to spare the workload.
const frequentInterval = workload.SyncEveryDefault * time.Second

// answerWithHead completes the reply to OPERATION_SNAPSHOT. The volume last equalled the head at captured, if that is known.
func answerWithHead(r *filereplica.Replica, q *volumepb.Request, captured time.Time, result *volumepb.Reply) error {
	head := r.Head()
	if head == nil {
		return errors.New("the volume has no snapshot yet")
	}

	result.Result = head.Summary()
	result.Captured = head.Time
	if !captured.IsZero() {
		result.Captured = captured.UnixNano()
	}
	if q.Destination != 0 {
		result.Found = r.Bookmarks.SetBackup(q.Destination, head, cas.HashOf(q.Base))
	}

	return nil
}

// allowUndo lets the snapshot before a restore use a part of the disk's reserve.
func allowUndo(r *filereplica.Replica, directory string, why filereplica.Purpose) {
	if d, err := diskbudget.Measure(directory); err == nil && volumepb.IsUndo(why.Reason) {
		r.LowerReserve(d)
	}
}

// requestedSnapshot answers OPERATION_SNAPSHOT for a snapshot volume.
func (w *worker) requestedSnapshot(ctx context.Context, q *volumepb.Request, result *volumepb.Reply) error {
	why, err := volume.PurposeOf(q)
	if err != nil {
		return err
	}
	if !w.opened {
		return volume.ErrNotOwner
	}

	result.Result = w.replica.TakenFor(why)
	if result.Result != nil {
		return nil
	}

	allowUndo(w.replica, w.directory, why)

	// A volume whose own snapshots are overdue must not pass an old one off as its state.
	isOnSchedule := interval(w.want) > frequentInterval && time.Since(w.captured) < interval(w.want)
	isRecent := q.Since != 0 && (isOnSchedule || w.captured.After(time.Unix(0, q.Since)))
	switch {
	case isRecent:
	case q.Stop:
		err = w.whileStopped(ctx, func() error { return w.snapshot(ctx, nil, why) })
	default:
		err = w.snapshot(ctx, w.freeze, why)
	}

	if err != nil {
		return err
	}
	return answerWithHead(w.replica, q, w.captured, result)
}
