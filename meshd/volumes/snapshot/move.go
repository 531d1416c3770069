package snapshot

import (
	"colloid.net/internal/workload"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
)

// move is a planned change of owner. The target first unpacks a fresh snapshot while the instances run. Then the owner
// seals the volume, the target copies the last delta, and the owner wins the next epoch on the target's behalf.
type move struct {
	to      wire.CellID
	since   clock.Instant // start of the current phase
	request uint64        // each new value asks volumed for a snapshot; the time serves as the first value
	precopy Position      // the snapshot that the target must unpack before the instances stop
	sealing bool          // the last phase has begun: the instances stop, and the final snapshot is taken
	reason  moveReason
}

// moveReason distinguishes the moves that cannot wait for the target to unpack a snapshot.
type moveReason uint8

const (
	placing      moveReason = iota
	shuttingDown            // the host is stopping, and its instances have already exited
	givingBack              // the deposed owner has returned before any instance has run here
)

func (r moveReason) String() string {
	return [...]string{
		placing:      "its workload is placed there",
		shuttingDown: "this host is shutting down",
		givingBack:   "its previous owner has returned",
	}[r]
}

// deposedOwner returns the owner that this cell replaced, as long as the volume could return to it without loss.
func (l *leader) deposedOwner() wire.CellID {
	c := &l.saved.Config
	id := c.Deposed.Owner
	if id == l.self || !c.has(id) || !l.local.Pristine {
		return 0
	}

	ack := &l.peer(id).ack
	hasLostItsData := ack.Head.Ballot != c.Deposed || ack.Head.before(c.Base)
	if l.responsive(id) && hasLostItsData {
		return 0
	}

	return id
}

// urgentMove returns a move that begins with sealing, or the zero move. It gives the volume back to a deposed owner, or
// hands it to a replica because this host is shutting down.
func (l *leader) urgentMove() move {
	c := &l.saved.Config
	ready := func(id wire.CellID) bool {
		reachableReplica := c.has(id) && l.usable(id) && l.responsive(id)
		return reachableReplica && !l.peer(id).ack.Failing
	}
	if id := l.deposedOwner(); id != 0 && ready(id) {
		return move{to: id, reason: givingBack}
	}

	if l.local.Closing && c.Policy != workload.FailoverNone {
		for _, id := range l.candidates() {
			if ready(id) {
				return move{to: id, reason: shuttingDown}
			}
		}
	}

	return move{}
}

// destination returns the cell that should own the volume instead of this one, or 0.
func (l *leader) destination() wire.CellID {
	if !l.volumes.CanStop(l.demand) {
		return 0
	}

	target := l.target()
	if target != 0 && l.usable(target) {
		return target
	}

	// The next candidate replaces an unusable target only if this cell must be emptied.
	mustEmpty := l.member(l.self).Closed // this cell is drained, cordoned or leaving
	targetFailed := target != 0 && target != l.self
	if targetFailed && mustEmpty {
		if id := l.bestCandidate(); id != 0 {
			return id
		}
	}

	// The orchestrator names no usable target. The volume still moves if it cannot be opened here, or if it is unused
	// and this cell must be emptied.
	unpackFailed := !l.open() && l.local.Problem != ""
	mustMove := unpackFailed || (l.demand == nil && mustEmpty)
	if !mustMove {
		return 0
	}

	// A replica is preferred, because it saves a full copy.
	for _, id := range l.saved.Config.members() {
		if l.usable(id) && l.responsive(id) {
			return id
		}
	}

	return l.spare()
}

// bestCandidate returns the best cell that can run the workloads and may receive the volume, or 0.
func (l *leader) bestCandidate() wire.CellID {
	for _, id := range l.candidates() {
		if l.usable(id) {
			return id
		}
	}
	return 0
}

// planMove starts or advances a planned move. Once the volume is being sealed, the move can only finish or fail.
func (l *leader) planMove() {
	m, now := &l.move, l.host.Now()
	if m.sealing {
		if l.sealingFailed() {
			l.log(controller.LevelWarning, "resuming a volume here", "cell", m.to, "reason", "the move to that host has failed")
			l.peer(m.to).shunned, *m = now, move{}
		}
		return
	}

	if urgent := l.urgentMove(); urgent.to != 0 && l.mayMove() {
		*m = urgent
		m.sealing = true
		m.since = now
		m.request = uint64(now)
		return
	}

	l.chooseMoveTarget()
	l.prepareMove()
}

// mayMove reports whether the owner holds its lease and has no config change in progress.
func (l *leader) mayMove() bool { return l.leased() && l.synced() && l.settled() }

// sealingFailed reports whether the owner should give up a move for which it has stopped the instances.
func (l *leader) sealingFailed() bool {
	m := &l.move
	if !l.usable(m.to) || !l.responsive(m.to) || l.since(m.since) > sealTimeout {
		return true
	}
	if m.reason == givingBack && l.deposedOwner() != m.to { // an instance was faster
		return true
	}

	// A problem on either side gets some time to clear, and does not matter once the handover is possible.
	cannotSeal := !l.sealed() && l.local.Problem != ""
	failing := cannotSeal || l.peer(m.to).ack.Failing
	return failing && l.since(m.since) > learnerTimeout && !l.readyToHandOver()
}

// chooseMoveTarget begins, redirects or cancels a planned move. It shuns a target that fails to unpack a snapshot.
func (l *leader) chooseMoveTarget() {
	m, now := &l.move, l.host.Now()
	cannotStage := m.to != 0 && l.peer(m.to).ack.Failing && !l.peer(m.to).ack.Staged
	if cannotStage && l.since(m.since) > learnerTimeout {
		l.peer(m.to).shunned = now
	}

	to := l.destination()
	if to == m.to {
		return
	}

	// A move that is making progress does not start over just because a cell that has failed may be tried again.
	isProgressing := m.to != 0 && l.usable(m.to) && l.volumes.IsPrepared(l.demand, m.to)
	isRetry := to != 0 && l.lastFailure(to) != 0
	if isProgressing && isRetry {
		return
	}

	if cannotStage {
		l.log(controller.LevelWarning, "giving up the move of a volume", "cell", m.to, "reason", "that host cannot unpack its snapshot")
	}
	*m = move{to: to, since: now}
}

// prepareMove seals the volume, which stops its instances, once the target of the move has their images and has
// unpacked a fresh snapshot.
func (l *leader) prepareMove() {
	m, now := &l.move, l.host.Now()
	if m.to == 0 || !l.leased() || l.local.Replacing { // Replacing: a restore is about to change the data
		return
	}

	// The target must first become a replica, which chooseLearner and reconfigure see to.
	if !l.synced() || !l.settled() || !l.saved.Config.has(m.to) {
		return
	}

	ack := &l.peer(m.to).ack
	if !ack.Staged || !l.responsive(m.to) || !l.volumes.IsPrepared(l.demand, m.to) {
		return
	}

	// The target has unpacked its head, which may be old. A fresh snapshot keeps the last delta small, and so the time
	// for which the instances are stopped. Without an open directory, the head is as fresh as any.
	if m.request == 0 {
		m.request = uint64(now) // a new value asks volumed for a snapshot, and Served echoes it once that is taken
	}

	isHeadFresh := l.local.Served == m.request || !l.open()
	if m.precopy.Number == 0 && isHeadFresh {
		m.precopy = l.head().Position
	}

	targetHasPrecopy := m.precopy.Number != 0 && !ack.Head.before(m.precopy)
	if targetHasPrecopy {
		m.sealing = true
		m.since = now
		m.request++ // asks for the final snapshot
	}
}

func (l *leader) sealed() bool {
	return l.move.sealing && l.local.Served == l.move.request && l.local.Open == 0
}

// readyToHandOver reports whether the volume is sealed and the target of the move has the data that it needs.
func (l *leader) readyToHandOver() bool {
	if !l.sealed() {
		return false
	}

	ack := &l.peer(l.move.to).ack
	switch l.move.reason {
	case givingBack: // the target continues from its own directory
		return l.deposedOwner() == l.move.to
	case shuttingDown: // this host cannot wait for the target to unpack
		return ack.Head == l.head()
	}

	return ack.Head == l.head() && ack.Staged
}
