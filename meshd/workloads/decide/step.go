package decide

import (
	"slices"

	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/placement"
)

// findRemoval ends the history of a replica that scaling down has removed, if records of it would otherwise remain. A
// later replica with its number then starts with the desired revision, like any new one.
func (p *pass) findRemoval(r *replica) {
	isGone := !r.desired && r.current != nil && len(r.live) == 0

	// The result of a job is kept, and with "replicas all" the number of replicas is not the operator's choice.
	keepsHistory := r.finished != nil || p.Policy.Job || p.Policy.EveryCell
	if !isGone || keepsHistory {
		return
	}
	if p.Desired == nil || !p.mayChange() {
		return
	}

	mark := schema.EndpointInstance{Slot: r.slot, State: schema.EndpointStopped, Generation: r.nextGeneration(), Removed: true}
	remains := false
	for _, x := range r.records {
		// The next replica's first instance is dated after the mark, and so after all these records; see reserve.
		mark.Since = max(mark.Since, x.Since)
		// A live cell deletes its own records; see nextStopped.
		if r.remembers(x) && (x.Archived || !x.cell.Live()) {
			remains = true
		}
	}

	if remains {
		p.plan.Removals = append(p.plan.Removals, mark)
	}
}

// addSteps adds the steps for the local instances of a replica.
func (p *pass) addSteps(r *replica) {
	for _, c := range [...]*choice{r.restore, r.successor} {
		if c != nil {
			p.reserve(r, c)
		}
	}

	for _, x := range r.records {
		if x.Cell != p.Self || x.Archived {
			continue
		}
		if record, reason, changed := p.renumbered(r, x); changed {
			p.plan.Steps = append(p.plan.Steps, Step{Renumber, reason, record})
		} else if action, reason := p.next(r, x); x.postpones(action, reason) {
			p.plan.Postponed = append(p.plan.Postponed, x.EndpointInstance)
		} else if action != 0 {
			p.plan.Steps = append(p.plan.Steps, stepOf(action, reason, x.EndpointInstance))
		}
	}
}

// postpones reports whether a step is a planned stop of an instance that stopping services still need.
func (x *member) postpones(action Action, reason Reason) bool {
	isPlannedStop := action == Stop && reason != Duplicate
	return isPlannedStop && x.Needed && x.serving()
}

var stateAfter = [...]schema.EndpointState{
	Prepare: schema.EndpointReserved, Start: schema.EndpointRequested, Drain: schema.EndpointDraining,
	Resume: schema.EndpointReady, Stop: schema.EndpointStopping, Release: schema.EndpointStopped,
	Forget: schema.EndpointStopped,
}

func stepOf(action Action, reason Reason, record schema.EndpointInstance) Step {
	if action == Release && !record.Current {
		action = Forget // there is nothing to remember
	}
	if action == Start {
		record.Failed = false // a new process gets a new probation
	}

	record.State = stateAfter[action]
	return Step{action, reason, record}
}

// reserve turns a choice into a step if it is for this cell, and if the budget would let the instance start.
func (p *pass) reserve(r *replica, c *choice) {
	record := schema.EndpointInstance{
		Slot: r.slot, Digest: c.revision.Digest, State: schema.EndpointReserved, Holds: c.revision.Needs.On(c.cell.Flags),
		Generation: r.nextGeneration(), Replaces: c.replaces,
	}

	// The new instance must be the replica's youngest, even if the clocks of the cells differ. This is only a lower
	// bound: Since is raised to the present time when the step is taken.
	for _, x := range r.records {
		record.Since = max(record.Since, x.Since+1)
	}

	reason := Update
	switch {
	case r.current == nil:
		reason = NewReplica
	case r.isCurrent(record.Digest):
		// It is not a successor, so it inherits the standing of the revision.
		record.Generation, record.Current, record.Proven = r.current.Generation, r.current.Current, r.proven
		record.Passed = r.passed
		reason = Restore
		if r.best(record.Digest) != nil {
			reason = Move
		}
	default:
		p.setTerms(r, c.revision, &record)
	}

	y := &member{Instance: &Instance{EndpointInstance: record, Cell: c.cell.ID}, cell: c.cell}
	switch {
	case p.overBudget(r, y) || p.yields(r, y):
		// whyRelease would give the reservation up at once.
	case c.cell.ID != p.Self:
		p.plan.Claims = append(p.plan.Claims, Claim{c.cell.ID, &c.revision.Needs})
	case p.MayStart && !p.LeavesWithLead:
		p.plan.Steps = append(p.plan.Steps, Step{Reserve, reason, record})
	}
}

// renumbered returns x's record with a higher generation, if it needs one. Generations tell all cells which revision is
// a replica's current one, so an instance of that revision must not have an outdated number.
func (p *pass) renumbered(r *replica, x *member) (record schema.EndpointInstance, reason Reason, changed bool) {
	record = x.EndpointInstance
	if !x.active() || x.stopping() || r.current == nil {
		return record, "", false
	}

	// An instance that has outlasted the removal of its replica is numbered into the new history.
	generation := max(r.current.Generation, r.firstGeneration)
	outlasts := x == r.outlasting && r.finished == nil
	switch {
	case r.isCurrent(x.Digest) && x.Generation < generation:
		// The record that names the current revision may disappear before this one.
		record.Generation, record.Current = generation, r.current.Current
		return record, Restore, true
	case outlasts && x.penalty == 0 && p.mayChange():
		// A higher generation voids the other attempt's result for good, also in the archive. If x has to move, the
		// result stays instead, and keeps the move from being tried on that cell again.
		record.Generation = r.nextGeneration()
		record.Current = true
		return record, Outlasts, record.Generation != x.Generation
	case p.mayChange() && p.takesBack(r, x):
		// After a rollback, the old revision becomes the latest one. It takes over the replica now if x serves, and
		// otherwise when Observe finds x ready. The generation stays the same only if nextGeneration has saturated.
		record.Generation = r.nextGeneration()
		record.Current = x.serving() && !x.Tentative
		return record, Desired, record.Generation != x.Generation
	}

	return record, "", false
}

// takesBack reports whether x has outlasted its failing successor after a rollback, and so takes the replica back. If
// the successor serves, this cell may just not have heard of the update yet.
func (p *pass) takesBack(r *replica, x *member) bool {
	superseded := !r.isCurrent(x.Digest) && x.Generation <= r.current.Generation
	if !superseded || !p.isDesired(x.Digest) {
		return false
	}
	return !r.has(func(y *member) bool { return y.serving() && r.isCurrent(y.Digest) })
}

// next returns the step for a local instance, or 0. Fencing, scaling to zero and a duplicate stop even a serving
// instance without draining it.
func (p *pass) next(r *replica, x *member) (Action, Reason) {
	switch {
	case x.stopping():
		return 0, ""
	case x.State == schema.EndpointStopped:
		return p.nextStopped(r, x)
	case x.reserved():
		return p.nextReserved(r, x)
	case x.Fenced:
		return Stop, Fenced
	case p.plan.Desired == 0 && p.isReliable():
		return Stop, ScaledDown // no other replica could take its traffic
	case !x.Finished && p.isDuplicate(r, x):
		return Stop, Duplicate
	case x.serving():
		return p.nextServing(r, x)
	case !p.mayChange():
		return 0, ""
	case x.Finished:
		return p.nextFinished(r, x)
	}

	if reason := p.whyStopUnready(r, x); reason != "" {
		return Stop, reason
	}

	return 0, ""
}

// isWanted reports whether an instance has the replica's current revision, or is a successor that may go on.
func (p *pass) isWanted(r *replica, x *member) bool {
	switch {
	case !r.desired:
		return false
	case r.isCurrent(x.Digest):
		return r.finished == nil // a revision that has run to its end needs no further instance
	case !p.isDesired(x.Digest):
		return false
	case r.current == nil:
		return true // the replica is new, so x succeeds nothing and needs no turn
	case x.standsIn():
		return true // until its predecessor is back, or nothing would tell that the update has taken the replica down
	}

	// A successor loses its reservation with the replica's turn, but is not stopped for that once it has started.
	mayProceed := r.turn || !x.reserved()
	return x.penalty < mustLeave && mayProceed
}

// blocks reports whether x must be gone before y can start: always in an exclusive replica, between revisions with
// stop_first, and otherwise if one takes the other's place on a cell.
func (p *pass) blocks(x, y *member) bool {
	if x == y {
		return false
	}

	// A stopping x may be making way for a successor, whose start this cell learns of only together with the exit of x.
	mayMixRevisions := x.Digest != y.Digest || x.stopping()
	if p.exclusive() || (p.Policy.Update.StopFirst && mayMixRevisions) {
		return true
	}

	// One that has been started in place of another uses that one's resources, whichever of the two is wanted now.
	startedInPlace := x.Replaces && !x.reserved()
	return x.Cell == y.Cell && (y.Replaces || startedInPlace)
}

// isAwaited reports whether a better instance is waiting only for x to stop.
func (p *pass) isAwaited(r *replica, x *member) bool {
	return r.has(func(y *member) bool {
		readyToStart := y.reserved() && y.Prepared && y.cell.Trusted
		if !readyToStart {
			return false
		}
		return p.blocks(x, y) && r.better(y, x) && p.isWanted(r, y)
	})
}

// yields reports whether a reservation stands in the way of a better instance, or adds nothing to it.
func (p *pass) yields(r *replica, x *member) bool {
	return r.has(func(y *member) bool {
		if y == x || !r.better(y, x) {
			return false
		}

		// The reservation would be stopped as replaced as soon as it started.
		if y.Digest == x.Digest || y.relieves(x) {
			return true
		}

		committed := !y.reserved() || y.Prepared
		goesOn := p.isWanted(r, y) || y.standsIn()
		return p.blocks(x, y) && committed && goesOn
	})
}

// isDuplicate reports whether an exclusive replica has a better instance running elsewhere, as after a partition.
func (p *pass) isDuplicate(r *replica, x *member) bool {
	mayStop := p.Authoritative && p.MayStart && !x.Protected
	if !p.exclusive() || !mayStop {
		return false
	}

	return r.has(func(y *member) bool {
		runsElsewhere := y.Cell != x.Cell && !y.reserved() && y.cell.Trusted
		if !runsElsewhere || !r.better(y, x) {
			return false
		}
		// If y is neither current nor wanted, it is about to be stopped as obsolete, and the replica would lose both.
		return y.Current || p.isWanted(r, y)
	})
}

// othersDown counts the other replicas that do not serve, or that have the right to stop before r.
//
// next is the coming step of r: Drain or Stop. A draining replica may have stopped already, so before a Stop it counts
// as down. Before a Drain, one with a higher number than r does not, because it will give way.
// Otherwise two replicas that begin to drain together would both resume, again and again.
func (p *pass) othersDown(r *replica, next Action) (down int) {
	for _, other := range p.replicas {
		if other == r || !other.desired || p.isExcused(other) {
			continue
		}

		serves := other.has(func(x *member) bool {
			// A lower number goes first, so it counts as down as soon as its successor waits for it.
			if other.id < r.id {
				return x.ready() && !p.isAwaited(other, x)
			}
			willGiveWay := next == Drain && x.serving() && x.cell.Trusted
			return x.ready() || willGiveWay
		})
		if !serves {
			down++
		}
	}

	return down
}

// isExcused reports whether a replica's absence does not count against the budget. Waiting for a replica that no cell
// can take would block every update.
func (p *pass) isExcused(r *replica) bool {
	if r.finished != nil && len(r.live) == 0 {
		return true // it is not meant to serve again
	}
	if r.current == nil && r.waitsFor != 0 {
		return true // its cell died before its first start, so no client or quorum has ever counted on it
	}

	// One that has served with its volumes may be a member of a quorum, which the next stop would break.
	hasData := r.owner != 0 && r.proven
	hasNoCell := r.unplaced && r.waitsFor == 0
	return hasNoCell && !hasData && !p.brokenByUpdate(r)
}

// withinBudget reports whether r may stop serving without exceeding the limit of unavailable replicas.
func (p *pass) withinBudget(r *replica, next Action) bool {
	return p.disabledByTest(ruleStopping) || p.othersDown(r, next) < p.maxUnavailable()
}

// overBudget reports whether y would have to wait for a serving instance that the budget protects.
func (p *pass) overBudget(r *replica, y *member) bool {
	return r.has(func(x *member) bool { return x.serving() && p.blocks(x, y) }) && !p.withinBudget(r, Drain)
}

// nextReserved returns the step for a reservation: release it, prepare it while another instance is in the way, or
// start it.
func (p *pass) nextReserved(r *replica, x *member) (Action, Reason) {
	if !r.desired && p.Authoritative && !p.Frozen {
		return Release, ScaledDown
	}
	if !p.MayStart {
		return 0, ""
	}
	if reason := p.whyRelease(r, x); reason != "" {
		return Release, reason
	}

	waits := r.has(func(other *member) bool {
		// x does not wait for a better reservation, such as a successor whose image may never arrive. Once that one is
		// prepared and x is in its way, whyRelease releases x; see yields.
		betterReservation := other.reserved() && r.better(other, x)

		// Without runnerd, a cell neither starts its reservation nor releases it. It decides anew when runnerd returns.
		isAbandoned := other.reserved() && other.cell.Unsupervised()
		return p.blocks(other, x) && !betterReservation && !isAbandoned
	})

	// A replacement is always prepared first, because its start may make its revision the current one; see Observe.
	mustPrepare := x.Replaces && !x.Prepared
	if waits || mustPrepare {
		return Prepare, MakesWay
	}

	mustAnnounce := p.exclusive() && !x.Announced && !p.disabledByTest(ruleAnnounce)
	if x.Gated || mustAnnounce {
		return 0, ""
	}

	return Start, Unblocked
}

// whyRelease returns the reason to give up a reservation, or "".
func (p *pass) whyRelease(r *replica, x *member) Reason {
	revision := p.revision(x.Digest)
	switch {
	case !p.isWanted(r, x) || x.withdrawn || !revision.startable():
		return Obsolete
	case x.penalty == mustLeave || slices.Contains(revision.Denied, x.Cell):
		return Unfit
	case placement.Refusal(x.cell, revision.Spec) != placement.Nothing:
		return Unfit
	case p.yields(r, x):
		return Replaced
	case p.overBudget(r, x):
		return OverBudget
	case p.belongsWithProject(r, x, revision):
		return Reunites
	case x.Lapsed:
		return "" // it needs no room until its volumes are available
	}

	// The room that x reserved may be gone: the cell may have shrunk, an instance that it did not know of may have
	// appeared, or another workload may have taken the room during a lapse of x that has now ended.
	if !p.stillFits(r, x) {
		return Unfit
	}

	return ""
}

// nextServing returns the step for a serving instance (rules 4 and 5). The instance drains first, and stops only if
// the reason still holds once peers have had time to see that.
func (p *pass) nextServing(r *replica, x *member) (Action, Reason) {
	draining := x.State == schema.EndpointDraining
	reason := p.whyStopServing(r, x, Drain)
	onlyReplicaMakesWay := reason == MakesWay && p.plan.Desired == 1
	switch {
	case reason == "" && draining:
		return Resume, StillNeeded
	case reason == "":
		return 0, ""
	case onlyReplicaMakesWay || p.disabledByTest(ruleAnnounce):
		return Stop, reason // there is neither a budget to share nor a replica to take the traffic
	case !draining:
		return Drain, reason
	case x.Announced && p.whyStopServing(r, x, Stop) != "" && !p.mayFinishRequests(r, x):
		return Stop, reason
	}

	return 0, ""
}

// mayFinishRequests reports whether a draining instance stays for its open requests. That is so only in an update, and only if
// nothing waits for its exit.
func (p *pass) mayFinishRequests(r *replica, x *member) bool {
	isInTheWay := r.awaitsRoom || p.isAwaited(r, x)
	if !x.Finishing || x.cell.Emptying() || isInTheWay {
		return false
	}
	return r.has(func(y *member) bool { return y.Digest != x.Digest && y.relieves(x) && r.better(y, x) })
}

// whyStopServing returns the reason to take a serving instance out of service, or "". next is Drain or Stop, and the latter
// counts the budget more strictly; see othersDown.
func (p *pass) whyStopServing(r *replica, x *member, next Action) Reason {
	switch {
	case !p.mayChange():
		return ""
	case !r.desired && p.isDispensable(r, x):
		return ScaledDown
	case r.finished != nil && r.isCurrent(x.Digest):
		return Duplicate // another instance has already run this revision to its end
	case r.has(func(y *member) bool { return y.relieves(x) && r.better(y, x) }):
		return Replaced
	case p.isAwaited(r, x) && p.withinBudget(r, next):
		return MakesWay
	case p.sitsOutDrain(r, x):
		return CellLeaves
	}

	return ""
}

// sitsOutDrain reports whether a stateless replica stops without a replacement, because its cell is drained and every
// other suitable cell serves a replica already. Waiting would never end. It returns once a cell can take it.
func (p *pass) sitsOutDrain(r *replica, x *member) bool {
	isStuck := r.stranded && x.cell.Drained && p.isDesired(x.Digest)
	if !isStuck || !p.eager() {
		return false
	}

	// Unlike in othersDown, a replica without a cell is not excused, or one drain after another would stop them all.
	var serving []*placement.Cell
	for _, other := range p.replicas {
		y := other.best(x.Digest)
		stays := y != nil && y.ready() && y.Passed && y.penalty == 0
		if other.desired && stays {
			serving = append(serving, y.cell)
		}
	}
	if len(serving) == 0 || p.plan.Desired-len(serving) > p.maxUnavailable() {
		return false
	}

	return !slices.ContainsFunc(p.Live, func(c *placement.Cell) bool {
		suits := !c.Closed && placement.Refusal(c, p.Desired.Spec) == placement.Nothing
		return suits && !slices.Contains(serving, c)
	})
}

// isDispensable reports whether the workload has enough serving replicas without the surplus replica r, whose serving
// instance is x. Scaling down must not stop the replicas that work and keep one that an update has broken. Replicas
// with higher numbers stop first, so r cannot rely on them.
func (p *pass) isDispensable(r *replica, x *member) bool {
	if p.exclusive() {
		return true // its replicas cannot stand in for each other
	}
	if p.Policy.EveryCell {
		return !x.Attends && !slices.ContainsFunc(p.replicas, (*replica).isComingUp)
	}

	// A desired replica without a cell may be waiting for the cell that x occupies.
	suitsDesired := p.Desired.startable() && placement.Refusal(x.cell, p.Desired.Spec) == placement.Nothing
	offersCell := suitsDesired && !x.cell.Closed && !slices.Contains(p.Desired.Denied, x.Cell)

	// The lower numbers must cover the desired count: by serving, by having completed, or by taking this cell.
	missing := p.plan.Desired
	for _, other := range p.replicas {
		if other.id >= r.id {
			continue
		}

		needsCell := other.desired && (other.unplaced || other.blocked)
		waits := needsCell && offersCell
		completed := other.desired && other.finished != nil
		if waits || completed || other.has((*member).ready) {
			missing--
		}
	}

	return missing <= 0
}

// isComingUp reports whether a desired replica does not serve yet, but can be expected to.
func (r *replica) isComingUp() bool {
	if !r.desired || r.has((*member).serving) {
		return false
	}

	isStarting := func(x *member) bool { return !x.failing() && x.cell.Trusted }
	return r.successor != nil || r.restore != nil || r.has(isStarting)
}

// whyStopUnready returns the reason to stop an instance that runs without serving, or "".
func (p *pass) whyStopUnready(r *replica, x *member) Reason {
	replaces := func(y *member) bool {
		if !y.cell.Trusted || !r.better(y, x) {
			return false
		}
		// A y that cannot relieve x still replaces it if it has the same revision, because one attempt
		// per revision is enough. In an exclusive replica, that second case is left to isDuplicate and isAwaited, which
		// stop x only for an instance that runs or is ready to start.
		sameRevision := y.Digest == x.Digest
		return y.relieves(x) || (sameRevision && !p.exclusive())
	}

	switch {
	case !r.desired:
		return ScaledDown
	case !p.isWanted(r, x):
		return Obsolete
	case r.has(replaces):
		return Replaced
	case p.isAwaited(r, x):
		return MakesWay
	}

	return ""
}

// nextFinished removes a finished instance, which is kept for its log until its replica, revision or cell goes.
func (p *pass) nextFinished(r *replica, x *member) (Action, Reason) {
	switch {
	case !r.desired:
		return Stop, ScaledDown
	case !r.isCurrent(x.Digest) || x.Generation < r.current.Generation:
		return Stop, Obsolete
	case x.cell.Emptying():
		return Stop, CellLeaves
	}

	return 0, ""
}

// nextStopped returns Forget for a stopped record that is no longer needed to tell the replica's revision, or 0.
func (p *pass) nextStopped(r *replica, x *member) (Action, Reason) {
	if !r.remembers(x) {
		return Forget, ScaledDown // it is from before the removal of the replica
	}

	// Two cells could each leave it to the other to remember the revision to which a failed successor returns.
	if r.isCurrent(x.Digest) && r.has(func(y *member) bool { return y.tentative }) {
		return 0, ""
	}

	otherRevisionOnRecord := false
	for _, y := range r.records {
		if !r.remembers(y) {
			continue
		}
		if y != x && y.Current && supersedes(y, x) {
			return Forget, Replaced
		}
		if y.Digest != x.Digest {
			otherRevisionOnRecord = true
		}
	}

	scaledDown := !r.desired && p.Authoritative && !p.Frozen

	// The replica may be desired again unless the workload is deleted. Without x, the record of an earlier revision,
	// which a dead cell cannot delete, would then bring that revision back.
	deleted := p.Desired == nil
	guardsRevision := !deleted && otherRevisionOnRecord
	if scaledDown && !guardsRevision {
		return Forget, ScaledDown
	}

	return 0, ""
}

// supersedes reports whether the record y names a later revision than the stopped record x, or carries on the same one.
func supersedes(y, x *member) bool {
	if y.Generation != x.Generation || y.Digest != x.Digest {
		return namesLaterRevision(y, x)
	}

	// The archive outlives every cell, but it may not have the result of x yet.
	if y.Archived && y.Finished == x.Finished {
		return true
	}

	// A cell that has just returned is damped. It may already have forgotten an older y in favour of x, and then x is the
	// last record of the revision.
	if y.cell.Damped && y.Since < x.Since {
		return false
	}

	// A running instance carries on the revision, but does not tell that it has finished.
	runs := y.active() && !y.reserved() && y.cell.Live()
	return runs && !x.Finished
}
