package blockd

import (
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"time"

	"colloid.net/volumed/blockd/replica"
	"colloid.net/volumed/blockd/undo"
	"colloid.net/volumed/holder"
)

var errNotOwner = errors.New("the volume is not mounted on this host")

// answerSnapshots executes a request for the snapshots in a volume's undo log.
func (d *Daemon) answerSnapshots(group string, request holder.SnapshotRequest) holder.SnapshotReply {
	h, err := d.historyOf(group)
	if err != nil {
		return holder.SnapshotReply{Problem: describe(err)}
	}

	snapshots, err := h.execute(request)
	if err != nil {
		return holder.SnapshotReply{Problem: describe(err)}
	}
	return holder.SnapshotReply{Snapshots: describeSnapshots(snapshots), Collections: h.collections.Load(), Moved: h.moved.Load()}
}

// historyOf returns the open history of a volume that has a file system.
func (d *Daemon) historyOf(group string) (*history, error) {
	v := d.volume(group)
	if v == nil {
		return nil, errNotOwner
	}

	v.mutex.Lock()
	defer v.mutex.Unlock()

	m, state := v.mount, &v.last.State
	switch {
	case m == nil || m.aborted || !state.Formatted:
		return nil, errNotOwner
	case !state.HasHistory():
		return nil, replica.ErrNoHistory
	case m.history == nil || m.history.log == nil:
		return nil, errors.New("the volume's undo log is not open yet")
	}
	return m.history, nil
}

func (h *history) execute(request holder.SnapshotRequest) ([]undo.Snapshot, error) {
	defer h.giveUpSpace()

	// Every program that reads JSON can represent such an ID.
	added := undo.Snapshot{ID: 1 + rand.Uint64N(1<<53-1), Label: request.Label, Time: time.Now().Unix(), IsProtected: request.IsProtected}

	var err error
	switch request.Action {
	case holder.ListSnapshots:
		// A snapshot that a failover could still take back must not be announced.
		state := h.log.State()
		return state.Snapshots, historyDevice{h.mount}.Flush()
	case holder.DeleteSnapshot:
		return nil, h.delete(request.ID)
	case holder.TakeSnapshot:
		err = h.log.Take(added)
	case holder.RollBack:
		added.IsProtected = true
		err = h.beginRollback(request.ID, added)
	default:
		err = fmt.Errorf("unknown action %q", request.Action)
	}

	return slices.DeleteFunc(h.log.State().Snapshots, func(s undo.Snapshot) bool { return s.ID != added.ID }), err
}

func (h *history) delete(id uint64) error {
	if err := h.mount.volume.daemon.mayDelete(); err != nil {
		return fmt.Errorf("%w or their snapshots", err)
	}

	defer signal(h.garbage)
	return h.log.Delete(id)
}

// beginRollback records the intent and aborts the mount, unless the rollback is bound to fail. The next mount finishes it.
func (h *history) beginRollback(target uint64, present undo.Snapshot) error {
	needed, err := h.log.Verify(target)
	if err != nil {
		return fmt.Errorf("cannot roll back to snapshot %d: %w", target, err)
	}

	v := h.mount.volume
	var free int64
	v.do(func() { free = max(0, v.room.Capacity-v.space.Allocated()) })
	if needed > free {
		return fmt.Errorf("cannot roll back: keeping the present data needs up to %d MiB, and the volume's hosts have %d MiB free",
			(needed+1<<20-1)>>20, free>>20)
	}

	h.rollback.Lock()
	defer h.rollback.Unlock()
	if err := h.log.BeginRollback(undo.Intent{Target: target, Mount: h.mount.id()}, &present); err != nil {
		return err
	}

	slog.Warn("rolling the volume back", "volume", v.group, "snapshot", target)
	h.mount.abort()
	return nil
}

// InspectSnapshots lists the snapshots in the undo log of the replica in a directory. Like Export, it needs no other host and no daemon.
func InspectSnapshots(directory string) ([]holder.Snapshot, error) {
	files, err := openRemains(directory)
	if err != nil {
		return nil, fmt.Errorf("open the replica: %w", err)
	}
	defer files.close()

	snapshots, err := replica.Snapshots(files.store(), files.guess())
	return describeSnapshots(snapshots), err
}

func describeSnapshots(snapshots []undo.Snapshot) (described []holder.Snapshot) {
	for _, s := range snapshots {
		described = append(described, holder.Snapshot{ID: s.ID, Label: s.Label, Time: time.Unix(s.Time, 0),
			IsProtected: s.IsProtected, IsUntrusted: s.IsUntrusted, MayLackBlocks: s.MayLackBlocks})
	}
	return described
}
