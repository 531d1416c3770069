package blockd

import (
	"cmp"
	"math"
	"time"

	"colloid.net/internal/diskbudget"
	"colloid.net/ipc/blockpb"
	"colloid.net/volumed/blockd/replica"
	"colloid.net/volumed/blockd/undo"
	"colloid.net/volumed/holder"
)

const (
	// lossAlarmTime is how long a volume reports a lost snapshot, unless an operator takes a new one.
	lossAlarmTime = 24 * time.Hour
	// tidyRetry is how long a volume that could not be mounted does not ask for a mount again.
	tidyRetry = time.Hour
	// refreshTimeout is how long a restore waits for the members to measure their disks.
	refreshTimeout = 2 * time.Second
	// undoSpaceMin is how far a restore may go below the floor of the disks, so that a full volume can still be rolled back.
	undoSpaceMin = 64 << 20
)

// historyUsage is what a leader knows of its volume's snapshots. It outlasts the mount. The volume's mutex guards it.
type historyUsage struct {
	measurement
	state  undo.State      // at the last review
	policy retentionPolicy // of that review

	isUntidy bool      // snapshots are left to delete, to collect or to measure
	failed   time.Time // when the volume last failed to be mounted
}

// measurement describes the disk space of a history, in bytes.
type measurement struct {
	isMeasured    bool
	ranking       ranking // the snapshots that were measured
	size, dataMax int64
	frees         map[uint64]int64

	// Each of these selections includes the next. needed has the snapshots that are not spare.
	all, unbudgeted, needed, protected undo.Cost

	valued  undo.Cost            // the protected snapshots and all superseded ones
	lasting undo.Cost            // the protected ones that are not superseded
	alone   map[uint64]undo.Cost // each superseded one, by ID
}

func (m *measurement) evictable() int64 { return m.all.Total() - m.protected.Total() }
func (m *measurement) spare() int64     { return m.all.Total() - m.needed.Total() }
func (m *measurement) yielding() int64  { return m.valued.Total() - m.protected.Total() }

// measure updates the volume's usage.
func (h *history) measure() error {
	h.measuring.Lock()
	defer h.measuring.Unlock()

	r := h.rank()
	unbudgeted := r.where(func(s rankedSnapshot) bool { return !s.isBudgeted })
	needed := r.where(func(s rankedSnapshot) bool { return !s.isSpare() })
	valued := r.where(func(s rankedSnapshot) bool { return s.isProtected || s.isSuperseded })
	lasting := valued.where(func(s rankedSnapshot) bool { return !s.isSuperseded })
	selections := []func(uint64) bool{r.has, unbudgeted.has, needed.has, r.protected().has, valued.has, lasting.has}

	superseded := r.where(func(s rankedSnapshot) bool { return s.isSuperseded })
	for _, s := range superseded {
		selections = append(selections, ranking{s}.has)
	}

	usage, err := h.log.Measure(selections...)
	if err != nil {
		return err
	}

	alone := map[uint64]undo.Cost{}
	for i, cost := range usage.Costs[len(selections)-len(superseded):] {
		alone[superseded[i].id] = cost
	}

	h.updateUsage(func(u *historyUsage) {
		u.measurement = measurement{
			isMeasured: true, ranking: r, size: usage.Size, dataMax: usage.DataMax, frees: usage.Frees,
			all: usage.Costs[0], unbudgeted: usage.Costs[1], needed: usage.Costs[2], protected: usage.Costs[3],
			valued: usage.Costs[4], lasting: usage.Costs[5], alone: alone,
		}
	})
	signal(h.mount.volume.wake)
	return nil
}

// refreshRoom asks the members about their disks, because the offers of an idle volume can be seconds old.
func (h *history) refreshRoom() {
	v := h.mount.volume
	v.do(func() { v.space.Refresh() })
	signal(v.wake)

	for start, isFresh := time.Now(), false; !isFresh && time.Since(start) < refreshTimeout; {
		time.Sleep(restorerPoll)
		v.handle(func() {
			room, isKnown := v.space.Room()
			isFresh = isKnown && v.space.IsFresh()
			if isFresh {
				v.room.Room = room
			}
		})
	}
}

// updateUsage does nothing once the mount has ended, because its work may have been cut short.
func (h *history) updateUsage(update func(*historyUsage)) {
	v := h.mount.volume
	v.mutex.Lock()
	defer v.mutex.Unlock()

	if !h.mount.aborted {
		update(&v.usage)
	}
}

// maintainUsage tells the members how much space the snapshots would give up. The caller holds the mutex.
func (v *volume) maintainUsage(status *replica.Status) {
	m := v.mount
	hasHistory := m != nil && m.history != nil
	isMounted := m != nil && m.report.Mounted

	switch {
	case m == nil && status.HasLeader && !status.Leading:
		v.usage = historyUsage{}
	case hasHistory && m.history.problem != nil, v.mounts.problem != nil && !isMounted:
		v.usage.failed = time.Now()
	case hasHistory && isMounted:
		v.usage.failed = time.Time{}
		v.usage.isUntidy = v.usage.isUntidy || len(m.history.garbage) > 0
	}

	evictable := v.usage.evictable()
	if evictable <= v.room.negligible() || time.Since(v.usage.failed) < tidyRetry {
		evictable = 0
	}

	superseded := v.usage.protected.Total() - v.usage.lasting.Total()
	v.space.SetHistory(replica.HistorySpace{Size: v.usage.size, Evictable: evictable, Superseded: superseded})
}

// shareEvictable lets the host's other volumes count this one's snapshots as free space. The caller holds the mutex.
func (v *volume) shareEvictable(status *replica.Status) {
	var evictable, superseded int64
	if status.HasLeader {
		evictable = v.space.Evictable()
		superseded = v.space.Superseded()
	}

	v.evictable.Store(evictable)
	v.superseded.Store(superseded)
}

// needsTidying reports whether the volume should be mounted even if nothing uses it, because only a mount can change the history.
// The caller holds the mutex.
func (v *volume) needsTidying() bool {
	u, allocated := &v.usage, v.space.Allocated()
	switch {
	case time.Since(u.failed) < tidyRetry:
		return false
	case u.isUntidy:
		return true
	case !u.isMeasured:
		// The other volumes must learn of this one's snapshots before they run out of space.
		return v.room.Crowded-allocated < diskbudget.History.Of(v.room.DiskSize)/2
	}

	policy := v.retentionPolicy()
	hasNewSettings := policy != u.policy && policy.Keep > 0
	return hasNewSettings || len(u.surplus(v.room, allocated)) > 0
}

// atRisk returns the yielding snapshot that goes first, once those take more space than is left beside them. Otherwise it is 0.
func (u *historyUsage) atRisk(room volumeRoom, allocated int64) uint64 {
	left := room.Crowded - (allocated - u.size + u.valued.Total())
	yielding := u.ranking.where(rankedSnapshot.isYielding)
	if len(yielding) == 0 || u.yielding() <= max(left, room.negligible()) {
		return 0
	}
	return yielding[len(yielding)-1].id
}

// describe returns nil while the history is unknown.
func (u *historyUsage) describe() *blockpb.History {
	if !u.isMeasured {
		return nil
	}

	h := &blockpb.History{SizeMib: uint32((u.size + 1<<20 - 1) >> 20), ProtectedMib: uint32(u.protected.Total() >> 20)}
	if loss := u.state.Loss; loss.Time != 0 && time.Since(time.Unix(0, loss.Time)) < lossAlarmTime {
		h.Lost = &loss.Snapshot
	}

	for _, s := range u.state.Snapshots {
		if !s.IsUntrusted && !s.MayLackBlocks {
			continue
		}

		h.DamagedCount++
		if isProtected := u.ranking.protected().has(s.ID); isProtected || !h.DamagedProtected {
			h.Damaged = s.ID
			h.DamagedProtected = isProtected
		}
	}
	return h
}

// suggestDeletion names the protected snapshot that an operator could delete for space, if that would help. On full disks even an
// empty snapshot is in the way, because each overwrite has to save a block for it. The caller holds the mutex.
func (v *volume) suggestDeletion(h *blockpb.History) {
	const worthMiB = 16

	protected := v.usage.ranking.protected()
	isWorthIt := h.ProtectedMib >= worthMiB || v.isOutOfSpace()
	if len(protected) == 0 || v.isJammed() || !isWorthIt {
		return
	}

	h.Largest = cmp.Or(v.usage.protected.Largest, protected[len(protected)-1].id)
	h.LargestMib = uint32(v.usage.frees[h.Largest] >> 20)
}

// protectedOf returns the protected ones of some snapshots, including those that are superseded.
func (v *volume) protectedOf(snapshots []undo.Snapshot) ranking {
	return v.retentionPolicy().rank(undo.State{Snapshots: snapshots}, func(undo.Snapshot) bool { return false }).protected()
}

// listingOf describes the volume's snapshots and their space.
func (v *volume) listingOf(snapshots []undo.Snapshot) holder.Listing {
	protected := v.protectedOf(snapshots)
	listing := holder.Listing{Snapshots: describeSnapshots(snapshots), FreeWithoutUndo: math.MaxInt64}

	v.mutex.Lock()
	defer v.mutex.Unlock()

	yielding := v.usage.ranking.where(rankedSnapshot.isYielding)
	for i, s := range listing.Snapshots {
		listing.Snapshots[i].IsProtected = protected.has(s.ID) && !yielding.has(s.ID)
		if bytes, isKnown := v.usage.frees[s.ID]; isKnown {
			listing.Snapshots[i].Frees = &bytes
		}
	}
	if v.replica == nil {
		return listing
	}

	listing.IsOutOfSpace = v.isOutOfSpace()
	listing.AwaitsSpace = v.awaitsSpace()
	listing.IsStarved = v.isJammed()

	// A restore begins an unproven release, so the yielding snapshots may be protected again by the time that it writes.
	staying := v.space.Allocated() - max(0, v.usage.spare()-v.usage.yielding())
	listing.Free = max(0, v.room.Capacity-staying, min(undoSpaceMin, v.room.Critical-staying))
	if kept := v.usage.valued; kept.Pinned > 0 {
		listing.FreeWithoutUndo = max(listing.Free, v.room.Capacity-kept.Pinned-kept.Records)
	}
	return listing
}
