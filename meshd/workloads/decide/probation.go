package decide

import "colloid.net/meshd/store/schema"

// setTerms sets the terms of the probation in the record of a new successor (rule 1).
func (p *pass) setTerms(r *replica, successor *Revision, record *schema.EndpointInstance) {
	if p.Policy.Job || r.finished != nil {
		return
	}

	// A program that keeps crashing is ready between two crashes, and that is not worth keeping.
	predecessor := r.best(r.current.Digest)
	isReady := predecessor != nil && predecessor.serving()
	serves := isReady && (r.passed || predecessor.Restarts == 0)
	exitsRoutinely := serves && predecessor.Restarts > 0 && predecessor.ExitCode == 0
	record.MustStay = (serves && !exitsRoutinely) || r.has(func(x *member) bool { return x.MustStay })

	// A cell that returns can bring a current revision from an earlier workload of this name, whose spec is lost.
	isFallback := func(x *member) bool { return x.serving() && x.Passed && p.revision(x.Digest).startable() }
	canRestart := p.revision(r.current.Digest).startable() || p.LastGood.startable() || r.has(isFallback)

	// A predecessor that runs on beside its successor needs no new start, so it counts even if its signature is retired.
	keepsServing := serves && !record.Replaces
	hasFallback := canRestart || keepsServing

	// Old code must never meet data that new code has written.
	canReturn := hasFallback && !successor.Spec.WritesData()
	hasWorked := r.passed || serves || r.has((*member).standsIn)
	record.Tentative = canReturn && r.proven && hasWorked
}

// findTentative marks the successors that have yet to take over the replica, and those among them that never will.
func (p *pass) findTentative(r *replica) {
	for _, x := range r.live {
		x.tentative = x.Tentative && r.current != nil && !r.isCurrent(x.Digest)
		if !x.tentative || !p.isReliable() || !p.Desired.startable() {
			continue
		}

		// Until the failure has stalled the update, a new successor would follow at once.
		hasFailed := x.Failed && p.Stalled
		isObsolete := !p.isDesired(x.Digest) && !p.keepsTraffic(r, x)
		x.withdrawn = hasFailed || isObsolete || x.penalty == mustLeave
	}
}

// keepsTraffic reports whether a successor on probation, which a later revision has overtaken, serves until that one is ready.
// Its clients would otherwise return to the predecessor meanwhile, and get the answers of a version that they have left behind.
func (p *pass) keepsTraffic(r *replica, x *member) bool {
	works := func(y *member) bool { return y.serving() && !y.Failed && y.cell.Trusted }
	isRolledBack := r.isCurrent(p.Desired.Digest)
	if isRolledBack || x.Replaces || !works(x) {
		return false
	}

	return !r.has(func(y *member) bool { return p.isDesired(y.Digest) && works(y) })
}

// mustAwaitRoom reports whether an update must wait for the end of the previous update. That is so if an instance of the previous
// update takes the capacity that the successor needs beside the replica. Starting the successor now would interrupt the replica,
// or move it to another cell. successor may be nil.
func (p *pass) mustAwaitRoom(r *replica, successor *choice) bool {
	stopsFirst := p.exclusive() || p.Policy.Update.StopFirst
	fitsBeside := successor != nil && !successor.replaces && r.isOn(successor.cell)
	if stopsFirst || fitsBeside || r.best(r.current.Digest) == nil {
		return false
	}

	// Either such an instance leaves, or it passes its probation and the current one does.
	return r.has(func(x *member) bool {
		isThirdRevision := !r.isCurrent(x.Digest) && !p.isDesired(x.Digest)
		return isThirdRevision && !x.Replaces && x.cell.Trusted
	})
}

// standsIn reports whether the instance is on probation in the place of its predecessor, which had to stop.
func (x *member) standsIn() bool { return x.tentative && x.Replaces && !x.reserved() }

// relieves reports whether the instance lets a worse one of its replica go. A successor on probation cannot do that for
// its predecessor.
func (x *member) relieves(other *member) bool { return x.ready() && (!x.tentative || other.tentative) }

// fallBack makes the last good revision the current one of a replica that needs an instance, and could start no other.
func (p *pass) fallBack(r *replica) {
	if r.current == nil || !p.LastGood.startable() || p.revision(r.current.Digest) != nil {
		return
	}

	mayStay := func(x *member) bool { return r.isCurrent(x.Digest) && x.Exists() && x.penalty == 0 }
	canUpdate := p.Desired.startable() && !p.Stalled
	if canUpdate || r.has(mayStay) {
		return
	}

	// The instance that restores the replica inherits this standing, and so publishes it.
	record := schema.EndpointInstance{Slot: r.slot, Digest: p.LastGood.Digest, Generation: r.nextGeneration(), Current: true}
	r.current = &member{Instance: &Instance{EndpointInstance: record}}
	r.proven = true
	r.passed = true
}
