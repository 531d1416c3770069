package replica

import (
	"slices"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/tracker"
)

// A replica with nothing to do rests: the driver does not tick it, and one Heartbeat between two hosts renews the leases of
// all their resting volumes. Each volume still has a Beat in it, which stands for a heartbeat of Raft. A follower that
// accepts the beat makes the same promise, and the leader counts the answers in the same way, so the lease is as safe.
// Neither side has to know whether the other one rests. A beat that finds no answer ends the rest.

// restTimeout is how long a resting replica may go without a beat or an answer. It is less than two intervals, so that
// the replica ticks again in place of the next beat after a lost one.
const restTimeout = IdleTickInterval + TickInterval

// Heartbeat is what one host sends another for all its resting volumes, or the answer to that.
type Heartbeat struct {
	// Sent is the time on the leaders' host before it made the beats. The answer repeats it.
	Sent     time.Duration
	IsAnswer bool
	// RoomMiB is the free space on the host that sends it. While that stays the same, no leader has to ask for offers.
	RoomMiB uint32
	// Beats holds those of the leaders or, in an answer, those that their followers have accepted.
	Beats []Beat
}

// Beat tells a follower that its leader's log is committed to the end, and still ends at Index.
type Beat struct{ Leader, Follower, Term, Index uint64 }

// Rest is the part of a replica that handles beats. Its methods count as the replica's.
type Rest struct {
	replica *Replica

	// A leader's record of its beats in one term.
	term     uint64
	sent     time.Duration            // when it made the last ones
	promised map[uint64]time.Duration // by follower: when the newest beat that it has accepted was sent
}

// IsPossible reports whether a tick would do nothing but exchange heartbeats, and the last exchange has succeeded.
func (rest *Rest) IsPossible() bool {
	defer rest.replica.beginEvent().end()

	r := rest.replica
	if r.err != nil || r.hasDiverged() || r.hasLocalWork() {
		return false
	}
	if r.leading() {
		return r.leaderMayRest() && r.requester() == 0
	}

	heard := r.promiseEnd - promiseTime
	isFollowing := !r.isLeader() && r.hearsLeader()
	return isFollowing && r.device == nil && r.renewal.isChecked() && r.now()-heard < restTimeout
}

// hasLocalWork reports whether the replica is busy with its files.
func (r *Replica) hasLocalWork() bool {
	_, last := r.store.Bounds()
	hasCheckpoint := r.checkpointing || r.retryCheckpoint != nil
	isSyncing := r.syncing || r.unsynced || hasCheckpoint
	isWriting := r.writing || r.store.Backlog() > 0 || r.starved != nil
	isBusy := isSyncing || isWriting
	isBehind := r.store.State.Index < max(last, r.store.MixedUntil) || r.copy != nil
	isSick := r.verifier.active || len(r.repairs.damaged) > 0 || r.disk.slowSince != 0
	return isBusy || isBehind || isSick
}

func (r *Replica) leaderMayRest() bool {
	now := r.now()
	if r.lease-leaseTime <= now-restTimeout || !r.space.mayRest() || !r.renewal.mayRest() {
		return false
	}
	if d := r.device; d != nil && (len(d.staged()) > 0 || d.term != r.store.State.Term) {
		return false
	}

	// Membership changes need ticks, and so do the records of what each member has acknowledged.
	m := &r.members
	for _, member := range r.store.State.Members {
		i := indexOf(m.wanted, member.Replica)
		isAsWanted := len(m.wanted) == 0 || (i >= 0 && m.wanted[i].Voter == member.Voter)
		if !isAsWanted || member.Acknowledged < m.lastWrite {
			return false
		}
	}

	isLevel := len(m.wanted) <= len(r.store.State.Members) && m.commits[0] == r.store.State.Index
	r.visitProgress(func(id uint64, progress tracker.Progress) {
		hasAnswered := id == r.id || now-m.heard[id] < restTimeout
		isLevel = isLevel && hasAnswered && progress.Match == r.store.State.Index
	})
	return isLevel
}

// mayRest reports whether a leader has all the space that it needs. s may be nil.
func (s *Space) mayRest() bool {
	if s == nil {
		return true
	}

	isShort := s.refused > 0 || s.blocked != 0 || s.request.IsRescue
	return !isShort && !s.lacksOffers()
}

// Beats returns a leader's beats for its followers. The driver calls it every IdleTickInterval instead of Tick, for as long
// as IsPossible holds. sent is the Sent of the heartbeats that will carry them.
func (rest *Rest) Beats(sent time.Duration) (list []Beat) {
	r := rest.replica
	if r.err != nil || !r.leading() {
		return nil
	}

	state := &r.store.State
	if rest.term != state.Term { // an election has released the earlier promises
		rest.term = state.Term
		rest.promised = map[uint64]time.Duration{}
	}

	// No commit has waited during the rest. Otherwise the next write could seem stuck, and cost the volume its second copy.
	r.casting.advanced = sent

	rest.sent = sent
	r.promise(r.id) // see Tick
	rest.countPromises()
	for _, m := range state.Members {
		if m.Replica != r.id {
			list = append(list, Beat{Leader: r.id, Follower: m.Replica, Term: state.Term, Index: state.Index})
		}
	}

	return list
}

// AcceptBeat reports whether this replica is level with the beat's leader. It has then renewed its promise to it.
func (rest *Rest) AcceptBeat(b Beat) bool {
	defer rest.replica.beginEvent().end()

	r := rest.replica
	if r.err != nil || r.isSilent() || b.Follower != r.id {
		return false
	}

	status := r.raft.BasicStatus()
	isOwnLeader := status.RaftState == raft.StateFollower && status.Lead == b.Leader && status.GetTerm() == b.Term
	if !isOwnLeader || status.GetCommit() != b.Index {
		return false
	}

	r.acceptLeader(b.Leader)
	return true
}

// BeatAccepted handles a follower's answer to a beat that was made at the given time.
func (rest *Rest) BeatAccepted(b Beat, sent time.Duration) {
	defer rest.replica.beginEvent().end()

	r := rest.replica
	isWorking := r.err == nil && !r.stalled()
	if !isWorking || !r.leading() || b.Leader != r.id {
		return
	}

	// With the same index, the voters are still those of the beat.
	state := &r.store.State
	isCurrent := b.Term == state.Term && b.Term == rest.term && b.Index == state.Index
	if !isCurrent || sent > rest.sent || indexOf(state.Members, b.Follower) < 0 {
		return
	}

	r.members.heard[b.Follower] = r.now()
	rest.promised[b.Follower] = max(rest.promised[b.Follower], sent)
	rest.countPromises()
}

// countPromises renews the lease from the newest beat that a majority of the voters has accepted.
func (rest *Rest) countPromises() {
	r := rest.replica
	var times []time.Duration
	for _, m := range r.store.State.Members {
		switch {
		case !m.Voter:
		case m.Replica == r.id:
			times = append(times, rest.sent)
		default:
			times = append(times, rest.promised[m.Replica])
		}
	}

	slices.Sort(times)
	if newest := times[(len(times)-1)/2]; newest != 0 {
		r.extendLease(newest)
	}
}
