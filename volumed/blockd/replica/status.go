package replica

import (
	"time"

	"colloid.net/volumed/blockd/store"
)

// Status describes a replica.
type Status struct {
	store.Identity
	State store.State
	Term  uint64
	// LastTerm and LastIndex identify the last entry of the log.
	LastTerm, LastIndex uint64
	// Leading is set once this replica leads and has applied all entries of earlier leaders.
	Leading bool
	// HasLeader is set while this replica leads or has recently heard from a leader.
	HasLeader bool
	// PromiseEnd is the time until which this replica votes for no other than its last leader.
	PromiseEnd time.Duration
	// Complete is unset while the image lacks a part of a copy from another replica.
	Complete bool
	// Stalled is set while a write to the disk has been running for too long.
	Stalled bool
	// SyncTime is what a sync of the log has recently taken, or 0. SlowFor is how long that has exceeded SlowSync.
	SyncTime, SlowFor time.Duration
	// Laggard is the member that needs longest to catch up, or the zero value. Only a leader sets it.
	Laggard Laggard
	// Lease is the time before which no other replica can be elected, except by a transfer.
	Lease time.Duration
	// Progress describes the members, in the order of State.Members. Only a leader sets it.
	Progress []Progress
	Casting  Casting
	Notes    store.Notes
	Scrub    Scrub
	// ChecksumErrors counts the sectors that the disk has returned wrong since the last scrub that found none.
	ChecksumErrors int64
	// Unrepaired is set while the image is known to have bad sectors. No member has an intact copy of LostSectors of them.
	Unrepaired  bool
	LostSectors int64
	// LostExtents holds the numbers of the extents with those sectors, in ascending order.
	LostExtents []int64
}

// Status returns the replica's status.
func (r *Replica) Status() Status {
	defer r.beginEvent().end()

	basic := r.raft.BasicStatus()
	s := Status{Identity: r.store.Identity(), State: r.store.State.Clone(), Term: basic.GetTerm(), Lease: r.lease}
	s.PromiseEnd = r.promiseEnd
	s.Scrub = r.scrubStatus()
	s.ChecksumErrors = r.store.Health.Errors
	s.Unrepaired = len(r.repairs.damaged) > 0
	s.LostSectors, s.LostExtents = r.repairs.listLost()
	_, s.LastIndex = r.store.Bounds()
	s.LastTerm, _ = r.store.Term(s.LastIndex) // cannot fail for the last entry

	s.Complete = s.State.Index > 0 && s.State.Index >= r.store.MixedUntil
	s.SyncTime = r.disk.median()
	s.SlowFor = r.disk.slowFor(r.now())
	s.Stalled = r.stalled()
	s.Notes = r.store.Notes()
	if r.err != nil || r.isSilent() {
		return s
	}

	s.Casting = r.casting.status()
	s.Leading = r.leading()
	s.HasLeader = r.isLeader() || r.hearsLeader()
	if s.Leading {
		s.Progress = r.progress()
		s.Laggard = r.pacer.worst()
	}

	return s
}
