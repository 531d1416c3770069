package workloads

import (
	"cmp"
	"slices"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/decide"
	"colloid.net/meshd/workloads/rollout"
	"colloid.net/meshd/workloads/runstate"
	"colloid.net/meshd/workloads/summary"
)

const (
	// failAfter is how long an instance may keep exiting before another cell is tried. It doubles with each move, up to
	// failDoublingsMax times.
	failAfter        = 10 * time.Second
	failDoublingsMax = 5
	// unhealthyAfter is like failAfter, for an instance that runs but fails its health check.
	unhealthyAfter = 2 * failAfter
	// stableAfter is how long an instance that kept failing must be ready to count as recovered.
	stableAfter = 10 * time.Second
	// failureMemory is how long a workload must be healthy before placement stops avoiding the cells where it failed.
	failureMemory = 10 * time.Minute
)

// streak holds the start of an instance's current period of failure and of readiness, or 0.
type streak struct {
	failing, ready clock.Instant
	paused         time.Duration // for how long it had been failing when its exits became excused
	restarts       uint32
	oomKills       uint32 // when the instance was last stable
	blamesHost     bool   // see blameHost
}

// pause stops the clock of the failure. Starting it afresh would let each restart of another service postpone a move.
func (s *streak) pause(now clock.Instant) {
	if s.failing != 0 {
		s.paused = now.Sub(s.failing)
		s.failing = 0
	}
}

// failures watches for instances that keep failing, and for outages.
type failures struct {
	*localCell
	views      *views
	cells      *cells
	denials    *denials
	supervisor *supervisor
	jobs       *jobs
	rollouts   *rollouts
	ownership  *ownership
}

func (fs *failures) failedOn(view *workloadView, cell wire.CellID, digest uint64) bool {
	return slices.ContainsFunc(fs.denials.failuresOf(view, digest), func(d denial) bool { return d.cell == cell })
}

// watchFailures reports the local instances that keep failing, so that another cell is tried.
func (fs *failures) watchFailures(view *workloadView) {
	if view.spec == nil || view.plan.Desired == 0 {
		return
	}

	for _, l := range view.local {
		if !l.exists() || l.stopping {
			continue
		}

		s := &l.streak
		// A restart ends the period of readiness, even if no report has shown the instance as down.
		if l.actual.State != runstate.Ready || l.actual.Restarts != s.restarts {
			s.ready, s.restarts = 0, l.actual.Restarts
		}

		if l.actual.State == runstate.Ready {
			fs.watchRecovery(view, l)
		} else if !fs.ownInstance(view, l.slot, l.digest).Finished {
			fs.watchFailure(view, l)
		}
	}
}

// watchRecovery withdraws this cell's report once an instance is stable here, and all of its revision are ready.
func (fs *failures) watchRecovery(view *workloadView, l *localInstance) {
	s := &l.streak
	// A crashing process can be briefly ready, so one that has restarted recovers only after stableAfter.
	if l.actual.Restarts == 0 {
		s.failing = 0
	}

	s.ready = cmp.Or(s.ready, fs.host.Now())
	if !fs.elapsed(view, s.ready, stableAfter) {
		return
	}

	s.failing = 0
	s.paused = 0
	s.blamesHost = false
	s.oomKills = l.actual.OOMKills
	if fs.failedOn(view, fs.self, l.digest) && !fs.hasUnready(view, l.digest) {
		fs.host.Publish(schema.DenyKey(fs.self, view.name), nil)
	}
}

// hasUnready reports whether a revision has an instance that is not ready yet, or no longer. Those on other cells count
// too: the report may be about a replica that is being tried elsewhere, and a withdrawal would draw it back.
func (fs *failures) hasUnready(view *workloadView, digest uint64) bool {
	for cell, instance := range view.instances() {
		isActive := instance.State != schema.EndpointStopped && !instance.Finished && fs.cells.get(cell).Live()
		if isActive && instance.Digest == digest && instance.State != schema.EndpointReady {
			return true
		}
	}
	return false
}

// isRoutineExit reports whether an instance last exited in order to be restarted, as queue workers do under Docker.
func isRoutineExit(spec *workload.Spec, actual *runstate.Actual) bool {
	return spec.DockerCompatible && actual.Restarts > 0 && actual.ExitCode == 0
}

// watchFailure reports an instance that has not been ready for too long, so that placement tries another cell.
func (fs *failures) watchFailure(view *workloadView, l *localInstance) {
	// On another cell, the count of its restarts would begin again.
	if l.hasGivenUp() || (l.spec.RestartLimit > 0 && l.actual.ExitCode > 0) {
		return
	}

	// Nobody knows how long a first start, a job or the recovery of a database takes, and a move would begin it again.
	record := fs.ownInstance(view, l.slot, l.digest)
	mayBeSlow := !record.Proven || l.spec.Job || len(l.spec.Volumes) > 0
	isWorking := l.actual.State == runstate.Starting || (l.spec.Job && l.actual.State == runstate.Unready)
	if mayBeSlow && isWorking {
		return
	}

	// Docker leaves a slow or unhealthy container running, and a move would lose its files.
	isLeftAlone := l.spec.DockerCompatible && (isWorking || l.actual.State == runstate.Unready)
	if isLeftAlone || isRoutineExit(l.spec, &l.actual) {
		return
	}

	// Another cell would lack the missing service just as much.
	if fs.views.excusesExit(view, &l.actual) {
		l.streak.pause(fs.host.Now())
		fs.wakeAt(view, fs.views.excuse(view))
		return
	}

	// The reports about a revision are numbered across the cells.
	lastReport := uint32(0)
	for _, other := range fs.denials.failuresOf(view, l.digest) {
		lastReport = other.Failure
	}

	limit, reason, isFailing := failureLimit(view, l, int(lastReport))
	if !isFailing {
		return
	}

	s := &l.streak
	s.failing = cmp.Or(s.failing, fs.host.Now().Add(-s.paused))
	s.paused = 0
	if !fs.elapsed(view, s.failing, limit) {
		return
	}

	fs.blameHost(view, l)

	// A new revision is judged as a rollout instead, and a refusal says more than a failure.
	judged := fs.rollouts.isUpdate(view, record)
	if judged || fs.denials.hasRefused(view, fs.self, l.digest) {
		return
	}

	// If the instance stays and keeps failing, it is reported again, which makes this cell the one that failed last.
	s.failing = fs.host.Now()
	fs.wakeAt(view, s.failing.Add(limit))
	fs.supervisor.logInstance(controller.LevelWarning, "an instance keeps failing on this host", view, l, reason)
	fs.denials.publishDenial(view, schema.CellDenial{Digest: l.digest, Reason: reason, Failure: lastReport + 1})
}

// failureLimit returns how long an instance may go on failing in its present way before it is reported, and the reason
// to report. reports is the number of earlier reports about its revision.
func failureLimit(view *workloadView, l *localInstance, reports int) (limit time.Duration, reason string, isFailing bool) {
	actual := &l.actual

	// Moves slow down if they do not help: the limit doubles each time that there is one more report per replica.
	doublings := min(reports/view.plan.Desired, failDoublingsMax)
	switch {
	case actual.State == runstate.Backoff, actual.State == runstate.Exited:
		return failAfter << doublings, exitReason(actual), true
	case actual.State == runstate.Unready:
		return unhealthyAfter << doublings, cmp.Or(actual.Reason, "the health check fails"), true
	case actual.State == runstate.Starting && actual.PID != 0:
		// A move begins the start again, so a program that is only slow must soon get all the time that it needs. The
		// shorter deadline of a failed update does not apply to its predecessor.
		timeToStart := max(rollout.TimeToStart(view.spec, actual), rollout.TimeToStart(l.spec, actual)) + failAfter
		return timeToStart << min(reports, failDoublingsMax), cmp.Or(actual.Reason, "did not become ready"), true
	}

	return 0, "", false // it is stopping, or its process has not been launched yet
}

// observeOutage updates a workload's outage from its records.
func (fs *failures) observeOutage(view *workloadView) {
	view.outage.Observe(fs.host.Now(), fs.survey(view))
}

// survey returns the availability of a workload on the cells whose records can be trusted.
func (fs *failures) survey(view *workloadView) summary.Availability {
	seen := summary.Availability{
		Digest: view.digest, Wanted: view.plan.Desired - view.plan.Finished(),
		Blocked: fs.jobs.blocker(view) != nil || view.restoring != nil,
	}

	for cell, instance := range view.instances() {
		if !fs.cells.get(cell).Trusted {
			continue
		}

		// An instance that keeps failing does not count while it is briefly ready.
		if instance.State == schema.EndpointReady && !fs.failedOn(view, cell, instance.Digest) {
			seen.Serving++
			if instance.Digest == view.digest {
				seen.Updated++
			}
		}

		// Only a first attempt is excused for fetching or starting, or a crash loop would never raise the alarm.
		isFirstStart := instance.State == schema.EndpointStarting && instance.Restarts == 0
		if isFirstStart && len(fs.denials.failuresOf(view, instance.Digest)) == 0 {
			seen.Starting = true
			seen.Deploying = seen.Deploying || (!instance.Proven && !instance.Overdue && fs.isFirstDeploy(view))
			seen.Fetching = seen.Fetching || instance.Fetching
		}
	}

	// An operator who drains a cell knows that its replica may find no other. That is no outage while the rest serve.
	if seen.Serving > 0 && view.plan.Unplaced > 0 {
		seen.Wanted -= min(view.plan.Unplaced, fs.countDrained())
	}

	seen.Lost = seen.Serving == 0 && !view.isJob() && !fs.isFirstDeploy(view)
	return seen
}

func (fs *failures) countDrained() (count int) {
	for m := range fs.host.Members() {
		if m.Drained && m.State != schema.Gone {
			count++
		}
	}
	return count
}

// isFirstDeploy reports whether a workload has never had a good revision.
func (fs *failures) isFirstDeploy(view *workloadView) bool {
	_, hasGood := fs.views.rollout(view).revisions[schema.RolloutGood]
	return !hasGood
}

// IsPaused reports whether the volumes of all replicas of a workload are unavailable.
func (o *Orchestrator) IsPaused(key string) bool {
	view := o.views.workloads[key]
	if view == nil || !view.hasVolumes() || len(view.plan.Replicas) == 0 {
		return false
	}
	return !slices.ContainsFunc(view.plan.Replicas, func(r decide.Replica) bool { return !o.ownership.volumes.Paused(key, r.Slot) })
}

// ExpectsInstance reports whether a workload, if it lacks a ready instance, should get one without an operator's help.
// It does not if it is stopped, has finished, or keeps crashing.
func (o *Orchestrator) ExpectsInstance(key string) bool {
	view := o.views.workloads[key]
	if view == nil || view.spec == nil {
		return false
	}

	keepsCrashing := o.reporter.crashLoops(view) || (o.failures.hasNeverWorked(view) && !o.views.isExcused(view))
	return view.shouldRun() && !keepsCrashing && !view.hasGivenUp()
}

// isStopped reports whether a workload's spec asks for no instance. Its plan is empty until the first decision.
func (v *workloadView) isStopped() bool { return v.spec.Replicas == 0 && !v.spec.EveryCell }

// shouldRun reports whether a workload exists, and is neither stopped nor finished.
func (v *workloadView) shouldRun() bool {
	hasFinished := v.plan.Desired > 0 && v.plan.Finished() >= v.plan.Desired
	return v.spec != nil && !v.isStopped() && !hasFinished
}

// hasNeverWorked reports whether all instances have crashed repeatedly without passing their probation. A failed update
// that is not rolled back stays in this state, and no cell reports it as a failure of its own.
func (fs *failures) hasNeverWorked(view *workloadView) bool {
	found := false
	for cell, instance := range view.instances() {
		if !instance.Exists() || !fs.cells.get(cell).Live() {
			continue
		}
		if instance.Passed || instance.Restarts < summary.CrashesAlarming {
			return false
		}
		found = true
	}

	return found
}
