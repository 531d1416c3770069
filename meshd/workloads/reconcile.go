package workloads

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/blobs"
	"colloid.net/meshd/workloads/decide"
	"colloid.net/meshd/workloads/placement"
	"colloid.net/meshd/workloads/runstate"
)

const (
	// linger is how long a serving instance is published as draining before it is stopped. A record reaches every cell
	// in about a second, so clients have moved on by then, and a peer that decided the same has been heard.
	linger = 2 * time.Second
	// reserveWait is how long a stateful replica or a job is published as reserved before it starts.
	reserveWait = time.Second
	// bodyTimeout is how long a reservation waits for secrets and files before another cell is tried.
	bodyTimeout = 10 * time.Second
	// roundsMax limits how often one visit decides again after taking steps.
	roundsMax = 6
)

// reconciler prepares the decision about one workload, and carries it out.
type reconciler struct {
	*localCell
	views      *views
	cells      *cells
	queue      *queue
	secrets    *secrets
	specs      *specs
	archive    *archive
	denials    *denials
	ownership  *ownership
	supervisor *supervisor
	jobs       *jobs
	rollouts   *rollouts
	failures   *failures
	gaps       *gaps
	prefetches *prefetches
	rebalancer *rebalancer
	tenancy    *tenancy
	history    *history
	portChecks *portChecks
	trace      func(key string, before schema.EndpointState, step decide.Step)
}

// reconcile decides about a workload and acts. It returns the work done, and whether the decision has come to rest.
func (rc *reconciler) reconcile(view *workloadView) (work int, stable bool) {
	rc.supervisor.followHost(view)
	rc.noteRunsElsewhere(view)
	delete(rc.views.bodiless, view)
	if rc.cells.mode.acts {
		rc.archive.discardStale(view)
		rc.recordLasting(view)
	}

	view.finishesRun = rc.jobs.hasEarlierRun(view)

	// One step can allow the next, such as a start after a reservation, so the decision is repeated until none is left.
	var input *decide.Workload
	for round := 0; round < roundsMax && !stable; round++ {
		input = rc.describe(view)
		view.plan = decide.Decide(&rc.cells.cluster, input)
		work += view.plan.Work
		stable = !rc.cells.mode.acts || !rc.takeSteps(view)
	}

	rc.gaps.observe(view)
	rc.gaps.notePostponed(view)
	if rc.cells.mode.acts {
		rc.supervisor.command(view)
		rc.prefetches.prefetch(view)
		if rc.rollouts.watchRollout(view) {
			stable = false
		}
		rc.failures.watchFailures(view)
		rc.portChecks.check(view)
		if view.plan.Declines {
			rc.denials.deny(view, view.digest, "it could not take this run")
		}
	}

	if view.followed && len(view.plan.Replicas) > 0 {
		view.followed = !rc.tenancy.serves(view, 0, view.plan.Replicas[0].Cell) || view.plan.Seeks
	}

	view.plan.Steps = nil
	rc.archive.keepRemovals(view)
	rc.secrets.keepEdits(view)
	rc.supervisor.publishRecords(view)
	rc.failures.observeOutage(view)
	rc.jobs.updateProgress(view)
	rc.jobs.triggerRun(view)
	if view.sweepDue {
		view.sweepDue = false
		rc.denials.reviewDenial(view)
		rc.history.sweep(view)
	}

	if view.settling(rc.host.Now()) {
		rc.wakeAt(view, view.settled)
	}
	if view.group != "" || slices.ContainsFunc(rc.views.members(view), (*workloadView).hasVolumes) {
		rc.views.generation++ // the volume controller depends on the plans of the whole project
	}

	// No key of the workload changes when a cell gets room, a cell joins, or a signature arrives. If the workload may
	// be waiting for one of these, refreshCells has to queue it.
	barred := input.Desired != nil && input.Desired.Barred
	unsigned := view.signed.Active() && (input.Frozen || barred)
	rc.views.seeking.set(view, view.plan.Seeks || input.Policy.EveryCell || unsigned)
	rc.tidy(view)
	return work, stable
}

// tidy drops the local state that has no instance any more, and the view itself once nothing is left of the workload.
func (rc *reconciler) tidy(view *workloadView) {
	view.local = slices.DeleteFunc(view.local, func(l *localInstance) bool {
		return !l.reported && rc.ownInstance(view, l.slot, l.digest) == nil
	})
	if rc.views.workloads[view.key] != nil || len(view.local) > 0 {
		return
	}

	// The workload is deleted. This cell withdraws its denial, so that applying the workload again is a fresh attempt.
	// Denials are stored by name. One with a different hash is for another key of that name, and stays.
	if denial := rc.denials.ownDenial(view.name); denial != nil && denial.KeyHash == view.hash {
		rc.host.Publish(schema.DenyKey(rc.self, view.name), nil)
	}

	if len(view.records)+len(view.prefetches) == 0 {
		delete(rc.views.all, view.key)
		delete(rc.views.seeking, view)
		delete(rc.prefetches.waiting, view)
		view.due, view.armed = clock.Never, clock.Never
	}
}

// recordLasting publishes the facts about local instances that must outlive them.
func (rc *reconciler) recordLasting(view *workloadView) {
	if view.spec == nil {
		return
	}

	for _, l := range view.local {
		if !l.exists() {
			continue
		}

		instance := rc.ownInstance(view, l.slot, l.digest)
		if l.actual.ID.KeyHash == view.hash { // otherwise it is from before a join, and about to be restarted
			rc.history.retain(view, &l.actual)
			rc.archive.keep(view, instance, len(l.spec.Volumes) > 0)
		}
	}

	// A run that a reboot has ended has no instance; see endLostRun. It must not start again once this cell is forgotten.
	for cell, record := range view.instances() {
		isLostRun := record.Finished && record.State == schema.EndpointStopped && record.ExitCode == runstate.ExitUnknown
		if cell == rc.self && isLostRun && record.Digest == view.digest {
			rc.archive.keep(view, record, withoutVolumes)
		}
	}
}

// describe returns the input for a decision about a workload.
func (rc *reconciler) describe(view *workloadView) *decide.Workload {
	w := &decide.Workload{Frozen: rc.views.isFrozen(view.key), Settling: view.settling(rc.host.Now()), Stalled: view.stalled()}
	switch {
	case view.conflicted() && len(view.siblings) > 0:
		// Concurrent edits disagree, so no revision is desired until an operator chooses one.
		w.Replicas = rc.specs.resolveConflict(view)
	case w.Frozen && len(view.records) > 0:
		// A frozen workload keeps every replica that has a record. Records are sorted by slot.
		w.Replicas = int(view.records[len(view.records)-1].slot) + 1
	case !w.Frozen && view.spec != nil:
		w.Desired = rc.describeRevision(view, revision{view.spec, view.raw, view.digest})
		w.Desired.Barred = w.Desired.Barred || rc.jobs.blocker(view) != nil
		w.Replicas = int(view.spec.Replicas)
		w.LastGood = rc.describeLastGood(view)
	}

	w.Hash, w.Policy = rc.tenancy.rankingHash(view), view.spec
	if w.Desired != nil && view.spec.Schedule != "" {
		// The spec in effect has a schedule only until its first run; see scheduledRun. Until then the job has no
		// replicas. EveryCell would override that number.
		w.Replicas = 0
		w.Settling = w.Settling || view.finishesRun
		w.Policy = new(*view.spec)
		w.Policy.EveryCell = false
	} else if w.Policy == nil {
		// Without a spec, nothing tells whether two instances with one number are duplicates. EveryCell makes each a
		// replica of its own, so that a frozen workload keeps both.
		w.Policy = &workload.Spec{EveryCell: w.Frozen}
	} else if rc.inheritsFiles(view) {
		w.Policy = new(*view.spec)
		w.Policy.Update.StopFirst = true
	}

	rc.describeNeighbours(view, w)
	rc.describeInstances(view, w)
	return w
}

// inheritsFiles reports whether the revision in effect needs files that an instance of another revision is using.
func (rc *reconciler) inheritsFiles(view *workloadView) bool {
	if !view.spec.KeepsFiles() {
		return false
	}

	for _, instance := range view.instances() {
		if instance.Digest == view.digest {
			continue
		}

		// A revision that was on probation when the next one was signed has no valid record, but its host still has its spec.
		other := rc.views.specOf(view, instance.Digest)
		at := slices.IndexFunc(view.local, func(l *localInstance) bool { return l.exists() && l.digest == instance.Digest })
		if other == nil && at >= 0 {
			other = view.local[at].spec
		}

		if other != nil && view.spec.SharesFilesWith(other) {
			return true
		}
	}

	return false
}

// describeRevision returns a revision with its needs, whether it may start, and the cells that denied it or where it
// failed.
func (rc *reconciler) describeRevision(view *workloadView, r revision) *decide.Revision {
	described := &decide.Revision{
		Digest: r.digest, Spec: r.spec, Needs: schema.ResourcesOf(r.spec), Barred: !view.signed.Permits(view.key, r.raw),
	}

	// Volume ownership follows the spec in effect, so a revision with other volumes could start without its data.
	for _, volume := range r.spec.Volumes {
		shared := slices.ContainsFunc(view.spec.Volumes, func(v workload.Volume) bool { return v.Name == volume.Name })
		described.Barred = described.Barred || !shared || r.spec.GroupName(view.key) != view.group
	}

	for _, d := range rc.denials.refusals(view, r.digest) {
		described.Denied = append(described.Denied, d.cell)
	}

	for _, d := range rc.denials.failuresOf(view, r.digest) {
		described.Failed = append(described.Failed, d.cell)
	}

	return described
}

// describeLastGood returns the value of decide.Workload.LastGood.
func (rc *reconciler) describeLastGood(view *workloadView) *decide.Revision {
	if !view.signed.Active() || view.isJob() || !rc.rollouts.onTrial(view) {
		return nil
	}

	// Old code must never meet data that new code has written.
	good := rc.views.rollout(view).revisions[schema.RolloutGood]
	if good.spec.WritesData() || view.spec.WritesData() || !view.signed.Permits(view.key, good.raw) {
		return nil
	}
	return rc.describeRevision(view, good)
}

// describeNeighbours adds the constraints that come from the workload's volumes and from other workloads.
func (rc *reconciler) describeNeighbours(view *workloadView, w *decide.Workload) {
	w.Affinity = rc.tenancy.affinity(view)
	if view.group != "" {
		w.Owner = func(slot uint16) (wire.CellID, bool) { return rc.ownership.owner(view, slot) }
		w.Storage = func(slot uint16, cell wire.CellID) placement.Storage { return rc.ownership.storage(view, slot, cell) }
		w.Distance = func(slot uint16, cell wire.CellID) int { return rc.ownership.distance(view, slot, cell) }
		w.MovedForUpdate = view.hasMovedForUpdate
	}

	// A workload without volumes has the group "", which has no members.
	for _, other := range rc.views.groups[view.group] {
		if other != view {
			companion := rc.describeRevision(other, revision{other.spec, other.raw, other.digest})
			companion.FinishedIn = other.finishedSlots()
			w.Companions = append(w.Companions, companion)
		}
	}

	for _, rival := range rc.views.rivals(view) {
		for cell, instance := range rival.instances() {
			if instance.State == schema.EndpointStopped || instance.Finished {
				continue
			}
			if w.Rivals == nil {
				w.Rivals = make(map[wire.CellID]bool)
			}
			w.Rivals[cell] = true
		}
	}
}

// describeInstances adds the published and the archived instances, and the other revisions that they name.
func (rc *reconciler) describeInstances(view *workloadView, w *decide.Workload) {
	rollout := rc.views.rollout(view)
	w.Instances = make([]decide.Instance, 0, len(view.records)+len(rollout.done))
	var seen []uint64

	add := func(x decide.Instance, record *schema.EndpointInstance) {
		x.EndpointInstance = *record
		w.Instances = append(w.Instances, x)

		// Without w.Desired, the spec in effect is listed like any other revision. Without a spec in effect, none is
		// listed: describeRevision compares a revision's volumes with that spec.
		isDesired := w.Desired != nil && record.Digest == view.digest
		if isDesired || view.spec == nil || slices.Contains(seen, record.Digest) {
			return
		}

		seen = append(seen, record.Digest)
		// A replica whose current revision is not listed goes straight to the desired one.
		if r, known := view.revision(rollout, record.Digest); known && !view.predatesRestore(r.spec) {
			w.Revisions = append(w.Revisions, rc.describeRevision(view, r))
		}
	}

	followsLead := view.spec != nil && view.group == ""
	w.LeavesWithLead = followsLead && rc.tenancy.moveWithLead(view, rc.self) != 0

	for cell, record := range view.instances() {
		if rc.archive.isStale(view, cell, record) {
			continue
		}

		x := decide.Instance{Cell: cell, MoveTo: rc.rebalancer.requestedMove(view, cell, record)}
		if x.MoveTo == 0 && followsLead {
			x.MoveTo = rc.tenancy.moveWithLead(view, cell)
		}
		x.Awaited = rc.jobs.isAwaited(view, cell, record)
		x.Displaced = w.Rivals[cell] && rc.views.hasRival(view, cell, record)
		if cell == rc.self && rc.cells.mode.acts {
			rc.describeLocal(view, record, &x)
		}

		add(x, record)
	}

	for cell, record := range rc.archive.archived(view) {
		add(decide.Instance{Cell: cell, Archived: true}, record)
	}
}

// describeLocal adds what only this cell knows about an instance.
func (rc *reconciler) describeLocal(view *workloadView, record *schema.EndpointInstance, x *decide.Instance) {
	l, mode := view.localOf(record.Slot, record.Digest), rc.cells.mode
	if record.State == schema.EndpointReserved {
		rc.describeReservation(view, record, l, x)
		return
	}
	if record.State == schema.EndpointDraining {
		x.Announced = rc.elapsed(view, l.since, linger)
	}
	record.Finishing = x.Announced && rc.supervisor.finishesRequests(view, record, l)

	if self := rc.cells.get(rc.self); view.spec != nil && view.spec.EveryCell && self.Emptying() {
		x.Attends = self.runsOtherWorkloads()
	}

	// The volume controller stops an instance that must no longer use its volumes.
	if spec := cmp.Or(rc.views.specOf(view, record.Digest), l.spec); len(spec.Volumes) > 0 {
		_, mustStop, _ := rc.ownership.gate(view, record.Slot)

		// A booting cell knows the owner only from its saved state, which may be older than the instance. If the
		// volumes have really moved, the instance has no lease meanwhile.
		mayBeOutdated := mode.booting && rc.ownership.dataCell(view, record.Slot) != rc.self
		x.Fenced = mustStop && !mayBeOutdated
	}

	if l.exists() && !mode.booting {
		x.Fenced = x.Fenced || view.predatesRestore(l.spec) || rc.ownership.hasLostFormerVolumes(view, l)
	}

	// Key hashes differ between clusters. An instance from before a join has data of its own, so it must not be stopped
	// as the duplicate of another cell's instance.
	fromBeforeJoin := l.exists() && l.actual.ID.KeyHash != view.hash
	x.Protected = fromBeforeJoin

	// Once the desired state is known, such an instance is stopped so that it can restart under its new identity. An
	// evicted one has finished, and is in the way of a start; see makeRoom.
	removable := mode.authoritative && !mode.booting && !rc.views.isFrozen(view.key)
	mustGo := removable && (fromBeforeJoin || l.evicted)
	x.Fenced = x.Fenced || mode.stopsAll || mustGo

	// A planned move of its volumes is the only reason for fencing that can wait.
	isHandover := rc.ownership.dataCell(view, record.Slot) == rc.self && rc.ownership.movingTo(view, record.Slot) != 0
	isUrgent := mode.stopsAll || view.predatesRestore(l.spec)
	mayWait := !x.Fenced || (isHandover && !isUrgent)

	// In a shutdown, runnerd stops the instances in its own order.
	x.Needed = mayWait && (rc.supervisor.runner.isShuttingDown || rc.gaps.servesDependants(view, l))
}

// describeReservation adds whether a local reservation must wait (Gated), and whether peers have had time to see it
// (Announced). It denies the revision if its secrets and files take too long to arrive.
func (rc *reconciler) describeReservation(view *workloadView, record *schema.EndpointInstance, l *localInstance, x *decide.Instance) {
	// The only report that leaves a record reserved is a denial. The start waits until actionFor has dismissed it.
	x.Gated = l.reported
	spec := rc.views.specOf(view, record.Digest)
	if spec == nil {
		return
	}

	x.Gated = x.Gated || spec.IsBeingRestored() || view.predatesRestore(spec)

	leased := false
	if len(spec.Volumes) > 0 {
		start, _, _ := rc.ownership.gate(view, record.Slot)
		leased = rc.ownership.dataCell(view, record.Slot) != 0
		x.Gated = x.Gated || !start || rc.awaitsFormerUser(view, record.Slot)
		if !x.Gated && view.settling(rc.host.Now()) {
			// The record of an existing owner may arrive just after the spec.
			x.Gated = !leased
		}
	}

	x.Follows = l.previous != 0 && !view.followed
	x.Gated = x.Gated || rc.tenancy.awaitsProject(view, l)

	if !rc.secrets.available(view.key, spec) {
		x.Gated = true
		rc.views.bodiless.add(view)
		// A replica with volumes is not worth moving for a slow transfer.
		if len(spec.Volumes) == 0 && rc.elapsed(view, l.since, bodyTimeout) {
			rc.denials.publishDenial(view, schema.CellDenial{Digest: record.Digest, Reason: blobs.ErrMissing.Error(), LacksFiles: true})
		}
	}

	exclusive := strings.HasPrefix(view.key, schema.PrefixStateful) || spec.Job

	// The lease of a replicated volume excludes a second instance better than waiting does.
	unopposed := !exclusive || leased || len(rc.cells.cluster.Live) == 1
	x.Announced = unopposed || rc.elapsed(view, l.since, reserveWait)
	p := view.findPrefetch(record.Slot, record.Digest)
	fetched := p != nil && p.purpose == forUpdate && p.done != 0

	// Prepared lets the predecessor stop, so nothing else may still hold up the start.
	record.Prepared = fetched && !x.Gated
}

// awaitsFormerUser reports whether a deleted workload still runs on a replica's volumes, as after a rename. Just after
// an edit every other user counts, because its deletion may be on the way.
func (rc *reconciler) awaitsFormerUser(view *workloadView, slot uint16) bool {
	for other := range rc.cells.get(rc.self).workloads {
		isDeleted := rc.views.workloads[other.key] == nil
		if other == view {
			continue
		}

		for _, l := range other.local {
			runs := l.exists() && l.actual.State != runstate.Exited
			shares := l.slot == slot && len(l.spec.Volumes) > 0 && l.spec.GroupName(other.key) == view.group

			// The name of a deleted workload may have been applied again, without these volumes.
			isLeaving := isDeleted || (l.actual.State == runstate.Stopping && other.group != view.group)
			mayBeFormer := isLeaving || view.settling(rc.host.Now())
			if runs && shares && mayBeFormer {
				return true
			}
		}
	}

	return false
}

// takeSteps changes the local records as the plan says, and reports whether any changed.
func (rc *reconciler) takeSteps(view *workloadView) (changed bool) {
	for _, step := range view.plan.Steps {
		if step.Action == decide.Prepare {
			continue // see prefetch
		}

		next := step.Record
		r, l := rc.cells.record(view, rc.self, next.Slot), view.localOf(next.Slot, next.Digest)
		if step.Action == decide.Reserve && l.exists() {
			continue // an instance of an earlier life has the same identity; its removal will queue the workload
		}

		changed = true
		view.followed = view.followed || step.Reason == decide.Reunites
		if rc.trace != nil {
			rc.trace(view.key, cmp.Or(r.find(next.Digest), &schema.EndpointInstance{}).State, step)
		}

		switch step.Action {
		case decide.Reserve:
			// The plan has only made Since later than the replica's other records. A time before born would make the
			// instance look like a leftover of a deleted workload with the same name.
			next.Since = max(next.Since, rc.wallSeconds(), rc.views.rollout(view).born)
			next.Stops = rc.stopsBefore(view, next.Slot)
			l.reason = step.Reason
			l.previous = rc.previousCell(view, step.Reason)
			rc.noteLeftFiles(view, &next)
		case decide.Start:
			l.previous = 0
			l.starting, l.raw, l.asked, l.unready = true, rc.views.rawOf(view, next.Digest), 0, 0
			rc.supervisor.logInstance(controller.LevelInfo, "starting an instance", view, l, string(cmp.Or(l.reason, step.Reason)))
			// A new revision is about to use the data of the old one.
			if next.Replaces && !next.Tentative && len(rc.views.specOf(view, next.Digest).Volumes) > 0 {
				rc.archive.writeAhead(view, &next, l)
			}
		case decide.Stop:
			l.starting, l.stopping, l.asked = false, true, 0
			rc.noteStop(view, &next, l, step.Reason)
		}

		if record := r.find(next.Digest); step.Action == decide.Forget {
			r.Instances = slices.DeleteFunc(r.Instances, func(i schema.EndpointInstance) bool { return i.Digest == next.Digest })
		} else if record != nil {
			*record = next
		} else {
			r.Instances = append(r.Instances, next)
		}
	}

	if changed {
		rc.supervisor.followHost(view)
		rc.queue.enqueueNeighbours(view)
	}

	return changed
}

// previousCell returns the cell from which a new reservation takes over the only replica of a workload, or 0.
func (rc *reconciler) previousCell(view *workloadView, reason decide.Reason) wire.CellID {
	if reason != decide.Restore && reason != decide.Move {
		return 0
	}
	return view.newestCell(func(cell wire.CellID) bool { return cell != rc.self })
}

// rawOf returns the encoded spec of a revision that a decision has used.
func (v *views) rawOf(view *workloadView, digest uint64) []byte {
	if digest == view.digest {
		return view.raw
	}
	r, _ := view.revision(v.rollout(view), digest)
	return r.raw
}

// bodyArrived lets the workloads go on that were waiting for secrets and files.
func (rc *reconciler) bodyArrived() {
	rc.queue.enqueueAll(rc.views.bodiless)

	// Withdraw the denials for missing secrets and files that this cell now has, or no longer needs.
	var names []string
	for name := range rc.views.denials {
		if d := rc.denials.ownDenial(name); d != nil && d.LacksFiles {
			names = append(names, name)
		}
	}

	slices.Sort(names)
	for _, name := range names {
		view := rc.views.named(name)
		if view == nil {
			continue
		}
		if spec := rc.views.specOf(view, rc.denials.ownDenial(name).Digest); spec == nil || rc.secrets.available(view.key, spec) {
			rc.host.Publish(schema.DenyKey(rc.self, name), nil)
		}
	}
}
