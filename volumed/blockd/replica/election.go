package replica

import (
	"encoding/binary"
	"math/rand/v2"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/tracker"
)

// acceptLeader is called whenever the current leader is heard.
func (r *Replica) acceptLeader(leader uint64) {
	r.promise(leader)
	r.casting.failing = 0
	if r.device != nil {
		r.device.deposed = true // that leader may change the volume
	}
}

// promise binds this replica to vote for no other candidate than leader during promiseTime. See mayVoteFor.
func (r *Replica) promise(leader uint64) {
	r.promisee = leader
	r.promiseEnd = r.now() + promiseTime
}

// mayVoteFor reports whether this replica's promise allows a vote for candidate. The promise protects a leader's lease:
// for promiseTime after hearing from a leader, a replica votes for no other.
func (r *Replica) mayVoteFor(candidate uint64) bool {
	return candidate == r.promisee || r.now() >= r.promiseEnd
}

func (r *Replica) isLeader() bool { return r.raft.BasicStatus().RaftState == raft.StateLeader }

func (r *Replica) hearsLeader() bool {
	return r.raft.BasicStatus().Lead != raft.None && r.now() < r.promiseEnd
}

// leading reports whether this replica leads and has applied an entry of its own term. Its image then holds everything
// that earlier leaders committed.
func (r *Replica) leading() bool {
	status := r.raft.BasicStatus()
	return status.RaftState == raft.StateLeader && r.store.State.Term == status.GetTerm() && !r.hasDiverged()
}

// Tick does the periodic work.
func (r *Replica) Tick() {
	defer r.beginEvent().end()

	if r.stalled() {
		return
	}

	r.run(func() error {
		r.discountStall()
		r.store.Expedite()
		if r.starved != nil && !r.writing {
			r.write(r.starved)
		}
		if r.retryCheckpoint != nil && !r.checkpointing {
			r.retryCheckpoint()
		}

		r.retryCopy()
		r.askForBound()
		r.repairs.retry()
		r.verifier.budget = verifiedPerTick
		if err := r.disk.tick(); err != nil {
			return err
		}

		switch {
		case r.hasDiverged():
			r.remindMembers() // so that the peer stops too
			return nil
		case r.isLeader():
			return r.tickLeader()
		}
		return r.tickFollower()
	})
	if r.device != nil {
		// Writes that nobody flushes still reach the replicas. The next tick repeats a failed attempt.
		_, _ = r.device.Flush()
	}
}

// discountStall keeps the time in which this replica has not run from counting as the silence of its peers, whose messages
// may be waiting to be read. Otherwise a sick owner would claim the ticket, and so lock out its healthy spare.
//
// Each stall still counts as one tick, so that a replica which keeps stalling notices a dead peer in the end. Leases and
// promises follow the real clock.
func (r *Replica) discountStall() {
	now := r.now()
	gap := now - max(r.ticked, r.Rest.sent)
	r.ticked = now
	if gap <= IdleTickInterval+tickJitter {
		return
	}

	postpone := func(instant time.Duration) time.Duration { return min(now, instant+gap-TickInterval) }
	c := &r.casting
	if c.failing != 0 {
		c.failing = postpone(c.failing)
	}
	if !r.isLeader() || c.term != r.raft.BasicStatus().GetTerm() {
		return
	}

	c.elected = postpone(c.elected)
	c.advanced = postpone(c.advanced)
	for id, heard := range r.members.heard {
		r.members.heard[id] = postpone(heard)
	}
}

func (r *Replica) tickFollower() error {
	if r.hearsLeader() {
		r.renewal.check()
	} else {
		r.remindMembers()
	}

	// A mounted owner does not depend on anyone else to resume after a restart or an outage.
	if r.device != nil && !r.device.deposed {
		return r.campaign()
	}
	return nil
}

func (r *Replica) tickLeader() error {
	r.promise(r.id) // like its followers, the leader votes for no rival while its lease may last
	if err := r.casting.lead(); err != nil {
		return err
	}
	r.raft.Tick()

	// A follower drives its own copy. Failing the snapshot makes Raft probe it again, which finds the end of the
	// copy, or restarts one that was interrupted.
	r.raft.WithProgress(func(id uint64, _ raft.ProgressType, progress tracker.Progress) {
		if progress.State == tracker.StateSnapshot {
			r.raft.ReportSnapshot(id, raft.SnapshotFailure)
		}
	})
	if !r.leading() {
		return nil
	}

	r.renewLease()
	r.recordCommit()
	r.pacer.measure()
	r.renewal.watchPeer()
	r.renewal.retire()
	r.reconfigure()
	r.recordAcknowledged()
	return nil
}

// renewLease sends a heartbeat. process extends the lease when a majority has answered it.
func (r *Replica) renewLease() {
	r.promise(r.id)
	r.raft.ReadIndex(binary.LittleEndian.AppendUint64(nil, uint64(r.now())))
}

// Campaign tries to make this replica the leader, unless another leader was heard recently. A replica that lacks
// committed entries cannot win. The caller repeats the call for as long as it wants this replica to lead.
func (r *Replica) Campaign() {
	r.run(func() error {
		if r.isSilent() {
			return nil
		}
		return r.campaign()
	})
}

// campaign starts an election, unless this replica leads, is still waiting for votes, or is bound by a promise.
func (r *Replica) campaign() error {
	status := r.raft.BasicStatus()
	now := r.now()

	// The delay differs between replicas and terms, so that a split vote does not repeat.
	ticks := rand.NewPCG(r.id, status.GetTerm()).Uint64() % 4
	timeout := electionTime + time.Duration(ticks)*TickInterval

	// A candidate's own vote counts only once it is on disk, so the election does not time out during a sync.
	voting := status.RaftState == raft.StateCandidate && (r.syncing || now-r.campaigned < timeout)

	// A promise protects another leader's lease, and the only voter can have no other leader.
	isFree := r.mayVoteFor(r.id) || r.isLoneVoter()
	if status.RaftState == raft.StateLeader || voting || !isFree {
		return nil
	}

	r.campaigned = now
	_ = r.raft.Campaign() // cannot fail
	return r.casting.noteCampaign()
}

// Transfer hands the leadership to another voter. It does nothing while a device is attached.
func (r *Replica) Transfer(to uint64) {
	r.run(func() error {
		if r.device == nil && r.leading() {
			r.raft.TransferLeader(to)
		}
		return nil
	})
}

// Lease returns Status.Lease.
func (r *Replica) Lease() time.Duration { return r.lease }
