package workloads

import (
	"cmp"
	"slices"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/reconcile"
	"colloid.net/workload"
)

const (
	// failAfter is how long an instance may keep exiting before another cell is tried. It doubles with each move, up to
	// failDoublingsMax times.
	failAfter        = 10 * time.Second
	failDoublingsMax = 5
	// failureMemory is how long a workload must be healthy before placement stops avoiding the cells where it failed.
	failureMemory = 10 * time.Minute
	// outageAfter is how long a workload may stay below its desired count, without progress, before an alarm is raised.
	outageAfter = 30 * time.Second
	// recoveryAfter is how long the desired count must hold to end an outage. A crashing process can be briefly ready.
	recoveryAfter = 5 * time.Second
)

// failure is a cell's report that a workload kept failing there.
type failure struct {
	cell wire.CellID
	*schema.CellDenial
}

func (v *workloadView) failedOn(cell wire.CellID) bool {
	return slices.ContainsFunc(v.failures, func(f failure) bool { return f.cell == cell })
}

// failures reports local instances that keep failing, so that placement tries another cell.
type failures struct {
	o       *Orchestrator
	streaks map[reconcile.InstanceID]streak
	due     clock.Instant
}

// streak holds the start of an instance's current period of failure and of readiness, or 0.
type streak struct {
	failing, ready clock.Instant
	restarts       uint32
}

// watch runs after every reconciliation.
func (f *failures) watch() {
	before := f.streaks
	f.streaks, f.due = make(map[reconcile.InstanceID]streak, len(before)), clock.Never
	for _, actual := range f.o.actualSorted() {
		view := f.o.views.byHash[actual.ID.KeyHash]
		if view != nil && view.digest == actual.ID.Digest && f.o.plan.Runs(view.hash, f.o.self, actual.ID.Slot) {
			s := before[actual.ID]
			f.observe(view, &actual, &s)
			f.streaks[actual.ID] = s
		}
	}
}

// elapsed reports whether d has passed since start, and schedules a check if not.
func (f *failures) elapsed(start clock.Instant, d time.Duration) bool {
	end := start.Add(d)
	if end.Reached(f.o.host.Now()) {
		return true
	}
	f.due = min(f.due, end)
	return false
}

func (f *failures) observe(view *workloadView, actual *reconcile.Actual, s *streak) {
	o, now := f.o, f.o.host.Now()
	key := schema.DenyKey(o.self, schema.WorkloadName(view.key))
	if actual.State != reconcile.Ready || actual.Restarts != s.restarts {
		s.ready, s.restarts = 0, actual.Restarts
	}
	last := uint32(0)
	for _, other := range view.failures {
		last = other.Failure
	}
	limit, reason := failAfter<<min(int(last)/view.desired(), failDoublingsMax), exitReason(actual)
	switch {
	case actual.State == reconcile.Ready:
		if actual.Restarts == 0 {
			s.failing = 0
		}
		if s.ready = cmp.Or(s.ready, now); f.elapsed(s.ready, goodAfter) {
			s.failing = 0
			unwell := func(c occupant) bool { return c.cell == o.self && c.standing() > 0 }
			if view.failedOn(o.self) && !slices.ContainsFunc(view.occupants, unwell) {
				o.host.Publish(key, nil)
			}
		}
		return
	case actual.State == reconcile.Backoff, actual.State == reconcile.Exited:
	case actual.State == reconcile.Unready:
		limit, reason = 2*limit, cmp.Or(actual.Reason, "the health check fails")
	case actual.State == reconcile.Starting && actual.PID != 0:
		limit += rolloutDeadline(view.spec) + startPeriod(view.spec)
		reason = cmp.Or(actual.Reason, "did not become ready")
	default:
		return
	}
	if s.failing = cmp.Or(s.failing, now); !f.elapsed(s.failing, limit) {
		return
	}
	// A new revision is first judged as a rollout, and a denial must not be overwritten.
	if o.rollout.onTrial(view) && view.rolloutFailure == nil || slices.Contains(view.input.Denied, o.self) {
		return
	}
	s.failing, f.due = now, min(f.due, now.Add(limit))
	o.host.Log(controller.LevelWarning, view.key+" keeps failing on this cell: "+reason)
	o.host.Publish(key, schema.AppendCellDenial(nil,
		schema.CellDenial{KeyHash: view.hash, Digest: view.digest, Reason: reason, Failure: last + 1}))
}

func startPeriod(spec *workload.Spec) time.Duration {
	return time.Duration(spec.Health.StartPeriodMillisecond) * time.Millisecond
}

// outage tracks how long a workload has been below its desired count.
type outage struct {
	since    clock.Instant // start of the shortfall, or its last progress
	healthy  clock.Instant // when the desired count was reached; 0 during a shortfall
	fetching bool
	starting bool
	digest   uint64
	peak     int // most instances ready at digest
}

func (u *outage) observe(now clock.Instant, view *workloadView) {
	serving, updated, progress := len(view.completed), 0, u.fetching || u.since == 0
	u.fetching, u.starting = false, false
	for i := range view.occupants {
		c := &view.occupants[i]
		if c.ready() && !view.failedOn(c.cell) {
			if serving++; c.Digest == view.digest {
				updated++
			}
		}
		if c.trusted && c.State == schema.EndpointStarting && c.Restarts == 0 && len(view.failures) == 0 {
			u.starting, u.fetching = true, u.fetching || c.Reason == reasonFetching
		}
	}
	if u.digest != view.digest || updated > u.peak {
		u.digest, u.peak, progress = view.digest, updated, progress || updated > 0
	}
	if progress || u.healthyFor(now) >= recoveryAfter {
		u.since = now
	}
	if u.healthy = cmp.Or(u.healthy, now); serving < view.desired() {
		u.healthy = 0
	}
}

func (u *outage) healthyFor(now clock.Instant) time.Duration { return now.Sub(cmp.Or(u.healthy, now)) }

// overdue reports whether the shortfall deserves an alarm.
func (u *outage) overdue(now clock.Instant, spec *workload.Spec) bool {
	return u.healthy == 0 && !u.fetching && now.Sub(u.since) > outageAfter &&
		!(u.starting && now.Sub(u.since) <= startPeriod(spec))
}
