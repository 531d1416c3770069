package decide

import (
	"cmp"
	"slices"
)

// Places in the order of turns.
const (
	// begun replicas have gone too far towards the desired revision to give up their turn. A bad update therefore
	// never spreads, not even to a replica that fails for another reason.
	begun = iota
	failing
	working
)

// giveTurns selects the outdated replicas that may have a successor: those that have begun, and then the most urgent
// up to max_unavailable (rule 2).
func (p *pass) giveTurns() {
	if !p.Desired.startable() {
		return
	}

	var outdated []*replica
	for _, r := range p.replicas {
		if p.needsTurn(r) {
			outdated = append(outdated, r)
		}
	}

	slices.SortStableFunc(outdated, func(a, b *replica) int { return cmp.Compare(p.urgency(a), p.urgency(b)) })
	turns := p.maxUnavailable()
	for _, r := range outdated {
		switch {
		case p.urgency(r) == begun:
			r.turn = true // it cannot go back, even if no turn is left
			// A replica that no cell can take uses up no turn, unless the update is the reason why it is down.
			if !r.unplaced || p.brokenByUpdate(r) {
				turns--
			}
		case turns <= 0 && !p.disabledByTest(ruleTurn):
			return
		case p.offerTurn(r):
			turns--
		}
	}
}

// needsTurn reports whether a replica has yet to complete its update, and competes with the others for that.
func (p *pass) needsTurn(r *replica) bool {
	if !r.desired || r.waitsFor != 0 || p.isDone(r) {
		return false
	}
	// Nothing can be done about an instance whose cell has lost runnerd, so it does not hold up the others. One that
	// the update has broken does, so that a bad revision does not spread.
	supervised := func(x *member) bool { return !x.cell.Unsupervised() }
	return len(r.live) == 0 || r.has(supervised) || p.brokenByUpdate(r)
}

// isUpdated reports whether a replica is ready at the desired revision.
func (p *pass) isUpdated(r *replica) bool {
	return r.has(func(x *member) bool { return p.isDesired(x.Digest) && x.serving() && x.cell.Trusted })
}

// isDone reports whether a replica has no more use for a turn.
func (p *pass) isDone(r *replica) bool {
	if r.finished != nil && p.isDesired(r.finished.Digest) {
		// A failure keeps its turn, so that the revision does not spread, unless the revision had passed its probation.
		hasSucceeded := r.finished.ExitCode == 0 && !r.finished.Failed
		return hasSucceeded || r.passed
	}

	return r.isCurrent(p.Desired.Digest) && p.isUpdated(r) && r.passed
}

// brokenByUpdate reports whether a replica gave up a revision for the desired one, which has not worked in it.
func (p *pass) brokenByUpdate(r *replica) bool {
	switched := r.current != nil && r.current.Current && p.isDesired(r.current.Digest)
	if switched {
		return !r.proven
	}

	// The record of a dead cell counts too.
	return slices.ContainsFunc(r.records, func(x *member) bool {
		tookItsPlace := x.Tentative && x.Replaces && x.Exists()
		hasWorked := x.Proven && !x.Failed
		return tookItsPlace && p.isDesired(x.Digest) && !hasWorked
	})
}

// urgency returns a replica's place in the order of turns: begun, failing or working.
func (p *pass) urgency(r *replica) int {
	if p.hasNothingToRestore(r) || r.isCurrent(p.Desired.Digest) {
		return begun // it has no earlier revision to stay with
	}

	successor := p.existingSuccessor(r)
	// A successor that is only reserved can still be given up, as long as the replica is ready without it.
	if successor != nil && (!successor.reserved() || !r.has((*member).ready)) {
		return begun
	}

	x := r.best(r.current.Digest)
	currentFails := x != nil && x.failing()
	if r.unplaced || currentFails {
		return failing
	}

	return working
}

// offerTurn looks for a cell for a replica's successor, and reports whether the replica uses up a turn. It does even if
// its update must wait, so that a later replica cannot overtake it. It yields the turn only if no cell can take the
// successor.
func (p *pass) offerTurn(r *replica) (usesTurn bool) {
	if p.existingSuccessor(r) != nil {
		r.turn = !p.Stalled // the reservation is released if the update has stalled
		return true
	}

	// An earlier instance of the desired revision exits first. It may be stopping for a failure that is not known here yet.
	if r.has(func(x *member) bool { return x.stopping() && p.isDesired(x.Digest) && x.cell.Trusted }) {
		return true
	}

	x := r.best(r.current.Digest)
	settled := x != nil && x.serving() && r.restore == nil
	if !settled && p.urgency(r) != failing {
		return true // a replica is restored or moved before it is updated
	}

	// A failing replica gets the desired revision instead of a restore, so the two must not compete for room.
	p.spread.cancel(r.restore)
	successor := p.choose(r, p.Desired, mustLeave)
	r.awaitsRoom = p.mustAwaitRoom(r, successor)
	hasRoom := successor != nil && !r.awaitsRoom
	if hasRoom && p.mayChange() && !p.Stalled {
		r.turn = true
		r.successor = successor
		r.restore = nil
		if r.unplaced {
			r.unplaced = false
			p.plan.Unplaced--
		}
		return true
	}

	// There is no successor for now, so the restore stands.
	p.spread.cancel(successor)
	p.spread.expect(r, r.restore)
	if r.awaitsRoom || r.has((*member).stopping) {
		return true // that instance may be all that is in the way
	}
	if successor == nil && p.blamesRevision(r, x) {
		r.blocked = true
		p.plan.Blocked++
	}

	return successor != nil
}

// blamesRevision reports whether the lack of a cell for a replica's successor counts against the desired revision,
// which fails the rollout if it lasts. x is the instance of the replica's current revision, or nil.
func (p *pass) blamesRevision(r *replica, x *member) bool {
	if r.unplaced || r.waitsFor != 0 {
		return false // the current revision has no cell either
	}
	// If the replica's cell is being emptied and the revision runs in another replica, the drain is the cause.
	strandedByDrain := x != nil && x.cell.Emptying() && slices.ContainsFunc(p.replicas, p.isUpdated)
	return !strandedByDrain
}
