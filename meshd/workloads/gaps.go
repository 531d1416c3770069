package workloads

import (
	"slices"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/gap"
	"colloid.net/meshd/workloads/runstate"
)

// gaps watches the services of each project come and go. Package gap has the rules.
type gaps struct {
	*localCell
	views     *views
	cells     *cells
	queue     *queue
	ownership *ownership
	failedOn  func(view *workloadView, cell wire.CellID, digest uint64) bool
}

// service is a cell's record of the presence of a workload.
type service struct {
	gap.Tracker
	last       servingInstance // the youngest that was ready when the workload last served
	youngest   uint64          // the highest schema.EndpointInstance.Since of an instance that has been ready
	isStopping bool            // one of its instances is on its way out
	lastHeard  clock.Instant   // see gap.Member
}

// detectionMax is about the longest time that the cluster needs to notice a silent host. An earlier datagram says nothing about
// the time of a failure, because the cells of a large cluster rarely hear from each other.
const detectionMax = 8 * time.Second

// servingInstance identifies one run of an instance.
type servingInstance struct {
	cell           wire.CellID
	digest, since  uint64
	slot, restarts uint16
}

// isReachable reports whether the instances on a cell can be assumed to run as its records say.
func (g *gaps) isReachable(cell wire.CellID) bool {
	m := g.member(cell)
	return cell == g.self || (m.InService && (m.State != schema.Suspect || m.Restarting))
}

// observe updates the gap of a workload from its records, and tells the rest of its project about a change.
func (g *gaps) observe(view *workloadView) {
	s, now := &view.service, g.host.Now()
	if view.spec == nil || view.isJob() {
		*s = service{}
		return
	}

	ready, readyCount, isStopping := g.survey(view)
	if isStopping != s.isStopping {
		s.isStopping = isStopping
		g.enqueueOthers(view) // see servesDependants
	}

	// Gossip can skip the states between two runs of the only instance.
	isSameInstance := ready.cell == s.last.cell && ready.slot == s.last.slot && ready.since == s.last.since
	hasRestarted := readyCount == 1 && isSameInstance && ready.restarts > s.last.restarts
	switch {
	case s.Serves() && (readyCount == 0 || hasRestarted):
		s.Lose(now, g.causeOfLoss(view))
		s.lastHeard = max(g.member(s.last.cell).Heard, now.Add(-detectionMax))
	case s.Serves() && (isStopping || ready.since > s.youngest):
		s.Replace(now)
	case s.IsNew() && readyCount == 0 && view.isComingBack():
		s.Lose(now, gap.Stopped) // before meshd started
	}

	if readyCount == 0 {
		return
	}

	isAnotherRun := s.last.cell != 0 && (hasRestarted || ready.since > s.youngest)
	s.last = ready
	s.youngest = max(s.youngest, ready.since)

	hasReturned := s.Serve(now)
	if hasReturned {
		g.endBackoffs(view)
	}
	if hasReturned || isAnotherRun {
		g.renewRestarts(view)
	}
}

// survey returns the youngest of a workload's ready instances, their number, and whether any instance is stopping.
func (g *gaps) survey(view *workloadView) (youngest servingInstance, count int, isStopping bool) {
	for cell, i := range view.instances() {
		if !i.Exists() || !g.isReachable(cell) {
			continue
		}

		// When a whole project is stopped, its services are decided in any order.
		if i.State == schema.EndpointStopping || (view.isStopped() && i.IsRunning()) {
			isStopping = true
		}
		if i.State != schema.EndpointReady && i.State != schema.EndpointDraining {
			continue
		}

		count++
		if i.Since >= youngest.since {
			youngest = servingInstance{cell: cell, digest: i.Digest, since: i.Since, slot: i.Slot, restarts: i.Restarts}
		}
	}

	return youngest, count, isStopping
}

// causeOfLoss returns the fate of the instance that served last.
func (g *gaps) causeOfLoss(view *workloadView) gap.Cause {
	last := view.service.last
	if !g.isReachable(last.cell) {
		return gap.Lost
	}

	// An instance that is moved because it keeps crashing may be ready at that moment. That is part of its crash loop.
	if g.failedOn(view, last.cell, last.digest) {
		return gap.Crashed
	}

	for cell, i := range view.instancesOf(last.slot) {
		if cell != last.cell || i.Digest != last.digest {
			continue
		}

		hasExited := i.Restarts > last.restarts || i.State == schema.EndpointExited
		switch {
		case hasExited && i.ExitCode == 0:
			return gap.Quit
		case hasExited && i.ExitCode != runstate.ExitUnknown:
			return gap.Crashed
		case i.State == schema.EndpointUnready:
			return gap.Unhealthy
		}
	}

	return gap.Stopped
}

// isComingBack reports whether a revision that has worked before is on its first attempt to start again.
func (v *workloadView) isComingBack() bool {
	for _, i := range v.instances() {
		isStarting := !i.Exists() || i.State == schema.EndpointStarting
		if i.Passed && isStarting && i.Restarts == 0 {
			return true
		}
	}
	return false
}

func (g *gaps) enqueueOthers(view *workloadView) {
	for _, other := range g.views.members(view) {
		if other != view && len(other.local) > 0 {
			g.queue.enqueue(other)
		}
	}
}

// endBackoffs lets the local instances of a project try again at once, because one of its services has returned.
func (g *gaps) endBackoffs(returned *workloadView) {
	for _, other := range g.views.members(returned) {
		// The end of a backoff would renew a limit too; see renewRestarts.
		if other != returned && !g.views.limitsRestarts(other) {
			other.endBackoffs()
		}
	}

	g.enqueueOthers(returned)
}

// endBackoffs lets the local instances that have exited before try again with the workload's next decision.
func (v *workloadView) endBackoffs() {
	for _, l := range v.local {
		hasExited := l.actual.Restarts > 0 || l.hasGivenUp()
		if l.exists() && hasExited {
			l.resetsBackoff = true
		}
	}
}

// excuse returns until when the gaps of other services excuse the exits of a workload. That time may have passed.
func (v *views) excuse(view *workloadView) (end clock.Instant) {
	if view.isJob() {
		return 0
	}

	for _, other := range v.members(view) {
		// Two new revisions that both crash would excuse each other, and hide a bad release for minutes.
		isMutual := other.crashesOnProbation() && view.crashesOnProbation()
		if other == view || !other.shouldRun() || isMutual {
			continue
		}

		// The gap of a dependant is an effect of the workload's exits, and not their cause.
		if until := other.service.Excuse(&view.service.Tracker); until > end && !slices.Contains(v.dependencies(other), view) {
			end = until
		}
	}
	return end
}

// crashesOnProbation reports whether the revision in effect has exited before passing its probation, and is not ready.
func (v *workloadView) crashesOnProbation() bool {
	for _, instance := range v.instances() {
		isOnProbation := instance.Digest == v.digest && instance.Exists() && !instance.Passed
		if isOnProbation && instance.Restarts > 0 && instance.State != schema.EndpointReady {
			return true
		}
	}
	return false
}

// isExcused reports whether an exit of a workload's instance would not count as a failure now.
func (v *views) isExcused(view *workloadView) bool { return v.excuse(view) > v.host.Now() }

// excusesExit is like isExcused, for the last exit of one instance. No other service explains why a host cannot launch it.
func (v *views) excusesExit(view *workloadView, actual *runstate.Actual) bool {
	isDown := actual.State == runstate.Backoff || actual.State == runstate.Starting
	failsToLaunch := isDown && actual.Restarts > 0 && actual.ExitCode == runstate.ExitUnknown
	return !failsToLaunch && v.isExcused(view)
}

// dependencies returns the workloads that a workload requires through depends_on, directly or indirectly.
func (v *views) dependencies(view *workloadView) []*workloadView {
	found := []*workloadView{view}
	for i := 0; i < len(found); i++ {
		for _, d := range found[i].spec.DependsOn {
			other := v.named(d.Name)
			exists := other != nil && other.spec != nil
			if exists && !d.Optional && !slices.Contains(found, other) {
				found = append(found, other)
			}
		}
	}

	return found[1:]
}

// required returns the workloads without which a routed workload probably cannot work.
func (v *views) required(routed *workloadView) []*workloadView {
	declared := v.dependencies(routed)

	// A volume that the routed workload shares, as nginx does with php-fpm, is not a database's.
	hasOwnVolumes := func(other *workloadView) bool {
		isShared := routed.hasVolumes() && other.spec.GroupName(other.key) == routed.spec.GroupName(routed.key)
		return other.hasVolumes() && !isShared
	}
	if slices.ContainsFunc(declared, hasOwnVolumes) {
		return declared
	}

	// Many files have no depends_on, or have it only from a proxy to the application. Their databases can be told by
	// their volumes. A service that depends_on does name is either required already, or was declared optional.
	named := []*workloadView{routed}
	for _, view := range append([]*workloadView{routed}, declared...) {
		for _, d := range view.spec.DependsOn {
			named = append(named, v.named(d.Name))
		}
	}

	required := declared
	for _, other := range v.members(routed) {
		if other.hasVolumes() && !slices.Contains(named, other) {
			required = append(required, other)
		}
	}

	return required
}

// servesDependants reports whether a planned stop of a local instance has to wait for services that depend on it and are
// stopping themselves. A worker needs its queue to hand its jobs back.
func (g *gaps) servesDependants(view *workloadView, l *localInstance) bool {
	isStoppingDependant := func(other *workloadView) bool {
		isStopping := other.service.isStopping || g.isAboutToMove(other)
		return isStopping && slices.Contains(g.views.dependencies(other), view)
	}
	if view.isJob() || !slices.ContainsFunc(g.views.members(view), isStoppingDependant) {
		return false
	}

	return l.postponed == 0 || !g.elapsed(view, l.postponed, workload.DependantsWait)
}

// isAboutToMove reports whether a move of its volumes will stop a running instance of a service. The volumes of a project
// choose their destination together, but each begins its handover as soon as it is ready.
func (g *gaps) isAboutToMove(view *workloadView) bool {
	if view.isJob() {
		return false
	}

	for cell, i := range view.instances() {
		to := g.ownership.movingTo(view, i.Slot)
		isMovingAway := to != 0 && to != cell
		if isMovingAway && i.IsRunning() && g.isReachable(cell) {
			return true
		}
	}
	return false
}

// notePostponed starts the time limit of the stops that the last decision has postponed, and ends that of all others.
func (g *gaps) notePostponed(view *workloadView) {
	for _, l := range view.local {
		isThis := func(i schema.EndpointInstance) bool { return i.Slot == l.slot && i.Digest == l.digest }
		switch {
		case !slices.ContainsFunc(view.plan.Postponed, isThis):
			l.postponed = 0
		case l.postponed == 0:
			l.postponed = g.host.Now()
			g.wakeAt(view, l.postponed.Add(workload.DependantsWait))
		}
	}
}

// Project returns the services and unscheduled jobs of a workload's project, itself included, in key order. A workload
// outside a project is a project of one.
func (o *Orchestrator) Project(key string) (list []gap.Member) {
	routed := o.views.workloads[key]
	if routed == nil || routed.spec == nil {
		return nil
	}

	members := o.views.members(routed)
	if members == nil {
		members = []*workloadView{routed}
	}

	required := o.views.required(routed)
	for _, view := range members {
		if view.spec.Schedule != "" || view.spec.Run != 0 {
			continue
		}

		// An edge may ask before the decision that follows a change, and would not ask again for a second.
		o.gaps.observe(view)

		list = append(list, gap.Member{
			Tracker: view.service.Tracker, Key: view.key, IsJob: view.isJob(),
			IsRequired: slices.Contains(required, view),
			IsExpected: o.ExpectsInstance(view.key),
			LastHeard:  view.service.lastHeard,
			Rollout:    o.rolloutOf(view, routed),
		})
	}

	return list
}

// rolloutOf returns the progress of a workload's revision, as the visitors of routed see it.
func (o *Orchestrator) rolloutOf(view, routed *workloadView) gap.Rollout {
	r := gap.Rollout{Digest: view.digest, RestoreID: view.restoreID}
	if view.isJob() {
		r.IsComplete = !view.shouldRun()
		return r
	}

	r.IsComplete = o.rollouts.isGood(view)
	r.HasBeenReady = r.IsComplete
	for cell, i := range view.instances() {
		switch {
		case i.Digest == view.digest:
			r.HasBeenReady = r.HasBeenReady || i.Proven
		case !o.gaps.isReachable(cell):
		case view != routed && (i.IsRunning() || i.State == schema.EndpointStopping):
			// Unlike an edge, the routed service may use its pooled connections to an old instance until that exits.
			r.HasPredecessor = true
		case i.State == schema.EndpointReady && !view.standsBy(cell, i):
			r.HasPredecessor = true
		}
	}

	return r
}
