package blockd

import (
	"cmp"
	"slices"
	"time"

	"colloid.net/internal/retention"
	"colloid.net/internal/workload"
	"colloid.net/ipc/blockpb"
	"colloid.net/volumed/blockd/undo"
	"colloid.net/volumed/holder"
)

const (
	// backupClaimTime is how long a backup destination keeps a snapshot that has a successor. It covers a missed daily backup.
	backupClaimTime = 49 * time.Hour
	// supersededAge is how long a release or a restore can be undone at any cost, unless a backup predates it.
	supersededAge = 24 * time.Hour
	// slotsFreeMin is how many more snapshots a volume can always take before one has to be deleted.
	slotsFreeMin = 8

	// The overwritten blocks of the snapshots that are kept only for their age may take budgetFactor times the space of the data,
	// or budgetMin bytes. Deleted files do not count. So no single accident costs the snapshots that can undo it.
	budgetFactor = 2
	budgetMin    = 1 << 30
)

// retentionPolicy decides which snapshots a volume keeps.
type retentionPolicy struct {
	retention.Policy // Keep is 0 while no workload gives the settings, and nothing expires then
	// isUndeletable is set if host policy forbids deletions. meshd may be compromised, so it then cannot shorten the history.
	isUndeletable bool
}

func (v *volume) retentionPolicy() retentionPolicy {
	want := v.want.Load()
	settings := retention.Policy{Keep: int(want.GetKeep()), Hours: int(min(want.GetHistoryHours(), workload.VolumeHistoryMax))}
	return retentionPolicy{settings, v.daemon.mayDelete() != nil}
}

// rankedSnapshot is a snapshot with the reasons to keep it.
type rankedSnapshot struct {
	retention.Snapshot
	id    uint64
	class retention.Class

	isBudgeted  bool // only its age keeps it
	isInUse     bool // a reader, a backup destination or a restore needs it
	isProtected bool // it gives way only if its own volume has filled the disks
	isTarget    bool // of the intent, so it cannot be deleted

	// These are set only for the class Protected; see supersede.
	isSuperseded bool // a good release has followed, and it is old or backed up
	isBackedUp   bool // it is superseded, and an intact backup predates it
}

// isSpare reports whether a snapshot gives way as soon as any disk is short of space.
func (s rankedSnapshot) isSpare() bool { return !s.isInUse && !s.isProtected }

// isYielding reports whether a superseded snapshot has lost its protection.
func (s rankedSnapshot) isYielding() bool { return s.isSuperseded && !s.isProtected }

// ranking has the snapshots of a volume, newest first.
type ranking []rankedSnapshot

// rank applies the policy. isInUse adds to the snapshots that backup destinations need.
func (p retentionPolicy) rank(state undo.State, isInUse func(undo.Snapshot) bool) (r ranking) {
	for i, s := range slices.Backward(state.Snapshots) {
		isClaimed := len(s.Destinations) > 0
		if later := state.Snapshots[i+1:]; len(later) > 0 && time.Duration(later[len(later)-1].Time-later[0].Time) > backupClaimTime {
			isClaimed = false
		}

		r = append(r, rankedSnapshot{
			Snapshot: retention.Snapshot{Time: time.Unix(0, s.Time), Kind: retention.KindOf(s.Reason), IsGood: s.IsGood},
			id:       s.ID, isInUse: isClaimed || isInUse(s), isTarget: s.ID == state.Intent.Target,
		})
	}

	settings := retention.Policy{Keep: cmp.Or(p.Keep, holder.SnapshotsMax), Hours: p.Hours}
	if p.isUndeletable {
		settings.Hours = max(p.Hours, workload.VolumeHistoryDefault)
	}

	byCount := retention.Policy{Keep: settings.Keep}.Classify(r.snapshots())
	for i, class := range settings.Classify(r.snapshots()) {
		s := &r[i]
		s.class = class
		if p.Keep == 0 {
			s.class = max(class, retention.Recent)
		}

		s.isProtected = class == retention.Protected || s.isTarget || p.isUndeletable
		s.isBudgeted = byCount[i] == retention.Expired && s.isSpare() && p.Keep > 0
	}
	return r
}

// supersede marks the snapshots from before a release or a restore that are no longer worth a full disk. A service that replaces
// its data would otherwise need space for two copies, for a week after each update. want may be nil.
//
// Such a snapshot loses its protection only if hasOutgrown holds, so that a neighbour still cannot push it out.
func (p retentionPolicy) supersede(r ranking, want *blockpb.Desired, now time.Time, hasOutgrown func(id uint64) bool) {
	if p.isUndeletable {
		return
	}

	hasGoodSuccessor := want.GetReleaseGood()
	for i := range r {
		s := &r[i]
		mayYield := s.class == retention.Protected && s.Kind != retention.Manual && !s.isTarget
		if mayYield && hasGoodSuccessor {
			s.isBackedUp = want.GetBackedUpSince() != 0 && want.GetBackedUpSince() <= s.Time.UnixNano()
			s.isSuperseded = s.isBackedUp || now.Sub(s.Time) >= supersededAge
			s.isProtected = !s.isSuperseded || !hasOutgrown(s.id)
		}

		hasGoodSuccessor = hasGoodSuccessor || (s.Kind == retention.BeforeRelease && s.IsGood)
	}
}

func (r ranking) snapshots() (snapshots []retention.Snapshot) {
	for _, s := range r {
		snapshots = append(snapshots, s.Snapshot)
	}
	return snapshots
}

// where returns the snapshots that satisfy a condition, in the same order.
func (r ranking) where(condition func(rankedSnapshot) bool) ranking {
	return slices.DeleteFunc(slices.Clone(r), func(s rankedSnapshot) bool { return !condition(s) })
}

func (r ranking) has(id uint64) bool {
	return slices.ContainsFunc(r, func(s rankedSnapshot) bool { return s.id == id })
}

func (r ranking) protected() ranking {
	return r.where(func(s rankedSnapshot) bool { return s.isProtected })
}

// densest returns the one snapshot that satisfies a condition and is missed least, or none.
func (r ranking) densest(condition func(rankedSnapshot) bool) ranking {
	i := retention.Densest(r.snapshots(), func(i int) bool { return condition(r[i]) })
	if i < 0 {
		return nil
	}
	return r[i : i+1]
}

// expired returns the snapshots that go however much space the disks have.
func (r ranking) expired() ranking {
	isAtMost := func(class retention.Class) func(rankedSnapshot) bool {
		return func(s rankedSnapshot) bool { return s.class <= class && !s.isInUse && !s.isTarget }
	}

	expired := r.where(isAtMost(retention.Expired))
	lacksSlots := len(r) > holder.SnapshotsMax-slotsFreeMin
	for class := retention.Recent; lacksSlots && len(expired) == 0 && class < retention.Protected; class++ {
		expired = r.densest(isAtMost(class))
	}
	return expired
}

// inOrderOfEviction returns the snapshots that can be deleted, the least valuable first. Of equally valuable ones the oldest goes
// first, because freeing its records takes no space.
func (r ranking) inOrderOfEviction() ranking {
	const inUse = retention.Protected
	value := func(s rankedSnapshot) retention.Class {
		switch {
		case s.isYielding():
			return inUse + 1
		case s.class == retention.Protected:
			return inUse + 2
		case s.isInUse:
			return inUse
		}
		return max(s.class, retention.Periodic)
	}

	order := r.where(func(s rankedSnapshot) bool { return !s.isTarget })
	slices.Reverse(order)
	slices.SortStableFunc(order, func(a, b rankedSnapshot) int { return cmp.Compare(value(a), value(b)) })
	return order
}

// forWaitingWrites returns the next snapshots to delete while writes wait for space. mayYield decides for the protected ones.
func (r ranking) forWaitingWrites(mayYield func(rankedSnapshot) bool) ranking {
	order := r.inOrderOfEviction()
	spare := order.where(func(s rankedSnapshot) bool { return s.isSpare() && !s.isYielding() })
	if len(spare) > 0 {
		return spare[:(len(spare)+1)/2] // one at a time would stall the workload for too long
	}

	i := slices.IndexFunc(order, func(s rankedSnapshot) bool { return !s.isProtected || mayYield(s) })
	if i < 0 {
		return nil
	}
	return order[i : i+1]
}

// surplus returns the next snapshot to delete from a volume that takes so many bytes, and whose writes do not wait.
func (u *historyUsage) surplus(room volumeRoom, allocated int64) ranking {
	isCrowded := allocated > room.Crowded && u.spare() > room.negligible()
	isCritical := allocated > room.Critical && u.evictable() > room.negligible()
	order := u.ranking.inOrderOfEviction().where(func(s rankedSnapshot) bool { return !s.isProtected })
	spare := order.where(rankedSnapshot.isSpare)

	switch {
	case len(order) == 0:
		return nil
	case room.isKnown && isCrowded && len(spare) > 0:
		return spare[:1]
	case room.isKnown && isCritical:
		return order[:1]
	case u.all.Records-u.unbudgeted.Records > max(budgetMin, budgetFactor*u.dataMax):
		return u.ranking.densest(func(s rankedSnapshot) bool { return s.isBudgeted })
	}
	return nil
}
