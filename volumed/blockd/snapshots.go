package blockd

import (
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/blockd/replica"
	"colloid.net/volumed/blockd/undo"
	"colloid.net/volumed/holder"
)

var errNoReplica = errors.New("this host has no working replica of the volume")

// takenSnapshot is the last snapshot that a history has taken, and the value of mount.changes before that.
type takenSnapshot struct{ id, changes uint64 }

// idleSnapshot has the files that a volume had at the end of a mount, when its undo log was in some epoch.
//
// The volume of a stopped workload is mounted for each backup. That changes a few blocks but no file, and so needs no new snapshot.
type idleSnapshot struct{ id, epoch uint64 }

// idleSnapshot returns zero unless the holder has confirmed, after unmounting, that nothing could write files. The caller holds
// the mutex.
func (m *mount) idleSnapshot() idleSnapshot {
	h := m.history
	if !m.report.EndedUnused || h == nil || h.log == nil {
		return idleSnapshot{}
	}
	return idleSnapshot{h.taken.id, h.log.State().Epoch}
}

// inheritSnapshot continues from the idle snapshot of the previous mount. A mount on another host in between would have begun an
// epoch too. The caller holds the mutex.
func (h *history) inheritSnapshot() {
	if idle := h.mount.volume.mounts.idle; h.log.State().Epoch == idle.epoch+1 {
		h.taken = takenSnapshot{id: idle.id, changes: math.MaxUint64}
	}
}

// openHistory returns the undo log beneath the volume's mount, if that has a file system.
func (v *volume) openHistory() (*history, error) {
	v.mutex.Lock()
	defer v.mutex.Unlock()

	if v.isJammed() {
		return nil, holder.ErrStarved
	}

	m := v.mount
	isMounted := m != nil && !m.aborted && v.last.State.Formatted
	if !isMounted || m.history == nil || m.history.log == nil {
		return nil, holder.ErrNotOwner
	}
	return m.history, nil
}

// workingHistory is like openHistory, but also returns nil while the device waits for a majority.
func (v *volume) workingHistory() *history {
	h, err := v.openHistory()
	if err != nil {
		return nil
	}

	v.mutex.Lock()
	defer v.mutex.Unlock()
	if v.replica == nil || v.replica.Lease() < now() {
		return nil
	}
	return h
}

// lineage returns nil unless this host has mounted the volume.
func (v *volume) lineage() *holder.Lineage {
	h, err := v.openHistory()
	if err != nil {
		return nil
	}
	return new(holder.Lineage(h.log.State().Lineage))
}

// listSnapshots never waits for another host.
func (v *volume) listSnapshots() (holder.Listing, error) {
	if h := v.workingHistory(); h != nil {
		state := h.log.State()
		listing := v.listingOf(state.Snapshots)
		listing.IsOwner = true
		listing.IsIncomplete = state.Intent != undo.Intent{}
		listing.Collections = h.collections.Load()
		listing.Moved = h.moved.Load()
		return listing, nil
	}

	device, err := v.openLocal()
	if err != nil {
		return holder.Listing{}, err
	}

	device.mayChange = true
	snapshots, err := undo.ReadSnapshots(device.config())
	return v.listingOf(snapshots), err
}

// newSnapshot gives a snapshot its ID and its time. Whoever knows the ID can ask for a copy of the data, so it is hard to guess.
func (h *history) newSnapshot(s holder.Snapshot) undo.Snapshot {
	var random [8]byte
	rand.Read(random[:])

	v := h.mount.volume
	v.mutex.Lock()
	defer v.mutex.Unlock()

	return undo.Snapshot{
		ID: binary.BigEndian.Uint64(random[:]) | 1, Time: time.Now().UnixNano(), Reason: s.Reason,
		Label: s.Label, Release: s.Release, IsGood: s.IsGood, Round: s.Round, Bytes: s.Bytes, Files: s.Files,
		Potential: v.room.Potential,
	}
}

// take implements holder.Session.Take.
func (h *history) take(wanted holder.Snapshot) (holder.Snapshot, error) {
	// The count comes first, so that a write during the snapshot makes the next one necessary.
	var last takenSnapshot
	var changes uint64
	v := h.mount.volume
	v.do(func() { last, changes = h.taken, h.mount.changes })

	mountID := h.mount.id()
	isPlain := wanted.Reason == volumepb.ReasonScheduled && wanted.Label == ""
	isUnique := wanted.Label != "" && !volumepb.IsAutomatic(wanted.Reason)
	snapshots := h.log.State().Snapshots
	existing := slices.IndexFunc(snapshots, func(s undo.Snapshot) bool {
		if isPlain {
			hasSameFiles := last.changes == changes || wanted.UnusedMount == mountID
			return s.ID == last.id && hasSameFiles && !s.IsUntrusted
		}
		hasSamePurpose := s.Label == wanted.Label && s.Reason == wanted.Reason
		return isUnique && hasSamePurpose && !s.IsUntrusted
	})
	if existing >= 0 && isPlain {
		if err := h.log.Confirm(last.id, time.Now().UnixNano()); err != nil {
			existing = -1 // it has just been evicted
		}
	}
	if existing >= 0 {
		// A snapshot that a failover could still take back must not be announced.
		return describeSnapshot(snapshots[existing]), historyDevice{h.mount}.Flush()
	}

	added := h.newSnapshot(wanted)
	if err := h.log.Take(added); err != nil {
		return holder.Snapshot{}, err
	}

	for _, s := range h.log.State().Snapshots {
		if s.ID == added.ID {
			added.Serial = s.Serial
		}
	}

	v.do(func() { h.taken = takenSnapshot{added.ID, changes} })
	signal(h.garbage)
	return describeSnapshot(added), nil
}

// restartLineage takes the next serial number from the clock, because a volume that has gone back in time does not know which ones
// it has used.
func restartLineage(log *undo.Log) error {
	return log.RestartLineage(uint64(max(0, time.Now().UnixMilli())))
}

func (h *history) newest() (s undo.Snapshot, exists bool) {
	snapshots := h.log.State().Snapshots
	if len(snapshots) == 0 {
		return undo.Snapshot{}, false
	}
	return snapshots[len(snapshots)-1], true
}

func (h *history) mayDelete() error {
	if err := h.mount.volume.daemon.mayDelete(); err != nil {
		return fmt.Errorf("%w or their snapshots", err)
	}
	return nil
}

func (h *history) delete(id uint64) error {
	if err := h.mayDelete(); err != nil {
		return err
	}

	defer signal(h.garbage)
	if err := h.log.Delete(id); err != nil {
		return err
	}

	h.forgetShortage()
	return nil
}

// forgetShortage follows a change after which the writes of the next mount may need less space than those of the last.
func (h *history) forgetShortage() {
	v := h.mount.volume
	v.do(func() { v.room.hasRunOut = false })
}

func (h *history) changes(base, id uint64) (holder.Changes, error) {
	difference, err := h.log.Difference(base, id)
	if err != nil {
		return nil, err
	}

	changes := holder.Changes{}
	for r := range difference {
		changes.Add(holder.Range(r))
	}
	return changes, nil
}

// InspectSnapshots lists the snapshots of the replica in a directory. Like Export, it needs no other host and no daemon.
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
		described = append(described, describeSnapshot(s))
	}
	return described
}

func describeSnapshot(s undo.Snapshot) holder.Snapshot {
	return holder.Snapshot{
		ID: s.ID, Time: time.Unix(0, s.Time), Until: time.Unix(0, max(s.Time, s.Until)), Reason: s.Reason,
		Label: s.Label, Release: s.Release, IsGood: s.IsGood, Round: s.Round, Bytes: s.Bytes, Files: s.Files,
		IsUntrusted: s.IsUntrusted, MayLackBlocks: s.MayLackBlocks, Serial: s.Serial,
	}
}
