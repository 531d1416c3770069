// Package rollout judges the update of a workload: when it has failed, and when its revision has become the good one.
// Package probation does the same for a single instance. Time is an argument, and the caller publishes the results.
package rollout

import (
	"cmp"
	"fmt"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/decide"
	"colloid.net/meshd/workloads/placement"
	"colloid.net/meshd/workloads/runstate"
)

// Thresholds for rollout success and failure.
const (
	// deadlineUnchecked is the deadline of a Compose service without a health check, which has no limit under Docker.
	deadlineUnchecked = 5 * time.Minute
	// restartsMax is how often an instance on probation may fail to launch, or be stopped by Colloid or its host.
	restartsMax = 3
	// While a deadline runs, it is checked every checkInterval. A gap of more than suspendedAfter means that the cell did
	// not run.
	checkInterval  = time.Second
	suspendedAfter = 3 * time.Second
)

// Deadline returns how long a step of a rollout may take, such as finding a cell with room.
func Deadline(spec *workload.Spec) time.Duration {
	return cmp.Or(spec.UpdateDeadline(), workload.UpdateDeadlineDefault)
}

// TimeToStart returns how long an instance may take to become ready. actual is the host's report about it.
func TimeToStart(spec *workload.Spec, actual *runstate.Actual) time.Duration {
	limit := Deadline(spec)
	startPeriod := time.Duration(spec.Health.StartPeriodMillisecond) * time.Millisecond
	if spec.UpdateDeadline() != 0 {
		return limit + startPeriod
	}

	// Docker gives up on a container only once all retries of its health check have failed, and files rely on that.
	if spec.DockerCompatible {
		limit = max(limit, spec.Health.DockerRetryTime())
	}
	if spec.DockerCompatible && spec.Health.Kind == workload.HealthDefault {
		limit = max(limit, deadlineUnchecked)
	}

	return max(limit+startPeriod, actual.ImageStartTime)
}

// Trial holds one cell's timers for the rollout of one write of a workload. Each visit calls Begin, then any of the
// other methods, and at last Due.
type Trial struct {
	dots     uint64
	now, due clock.Instant // of the visit

	// Zero times are not running.
	blocked clock.Instant // since when no cell could take the revision
	checked clock.Instant // when a running deadline was last checked
	resumed clock.Instant // when the cell last came back from being suspended
}

// Begin starts a visit. dots identify the operator's write. Each write starts a new trial, even if it repeats a spec.
func (t *Trial) Begin(now clock.Instant, dots uint64) {
	if t.dots != dots {
		*t = Trial{dots: dots}
	}

	wasSuspended := t.checked != 0 && now.Sub(t.checked) > suspendedAfter
	if wasSuspended {
		t.resumed = now
	}

	t.checked = 0 // Misses sets it again if a deadline is still running
	t.now = now
	t.due = clock.Never
}

// Due returns when the next visit is needed, or clock.Never.
func (t *Trial) Due() clock.Instant { return t.due }

// Misses reports whether limit has passed since start. The deadline starts again after the cell was suspended:
// its instances may have been suspended too, and it has yet to learn how the rollout went on.
func (t *Trial) Misses(start clock.Instant, limit time.Duration) bool {
	end := max(start, t.resumed).Add(limit)
	if end.Reached(t.now) {
		return true
	}

	t.checked = t.now
	t.due = min(t.due, end, t.now.Add(checkInterval))
	return false
}

// StaysBlocked notes whether a successor finds no cell, and reports whether that has been so for limit.
func (t *Trial) StaysBlocked(isBlocked bool, limit time.Duration) bool {
	if !isBlocked {
		t.blocked = 0
		return false
	}

	t.blocked = cmp.Or(t.blocked, t.now)
	return t.Misses(t.blocked, limit)
}

// Attempt follows a local instance of a revision that is not known to be good.
type Attempt struct {
	dots     uint64 // of the write that it was started for
	restarts uint32 // restart count when first seen
	since    clock.Instant

	// These describe the first launch.
	isFetching, hasFetched bool
}

// Postpone starts the deadline again, because the fetch of the instance's image has advanced.
func (a *Attempt) Postpone(now clock.Instant) { a.since = now }

// Follow takes in the host's report about an instance. Each write of the workload is judged afresh, and the time spent
// waiting for data is not the revision's fault. Follow reports whether a new write has given the instance another chance.
func (t *Trial) Follow(a *Attempt, actual *runstate.Actual) (isRetried bool) {
	isRetried = a.dots != 0 && a.dots != t.dots && actual.State != runstate.Exited

	awaitsData := actual.State == runstate.Starting && actual.AwaitsData
	if a.dots != t.dots || awaitsData {
		*a = Attempt{dots: t.dots, restarts: actual.Restarts, since: t.now}
	}

	// The program's own time begins when its image is there. Later launches get no such allowance, or an instance that is
	// launched again and again would never be late.
	if actual.IsFetching() != a.isFetching && !a.hasFetched {
		a.hasFetched = a.isFetching
		a.isFetching = !a.isFetching
		a.since = t.now
	}

	return isRetried
}

// TimeLeft returns how much longer an instance may take to become ready.
func (t *Trial) TimeLeft(spec *workload.Spec, a Attempt, actual *runstate.Actual) time.Duration {
	return max(a.since, t.resumed).Add(TimeToStart(spec, actual)).Sub(t.now)
}

// WhyFailed returns the way in which an instance has failed the rollout of spec, or "". endedEarly is set if it has
// failed its probation.
func (t *Trial) WhyFailed(spec *workload.Spec, a Attempt, actual *runstate.Actual, endedEarly bool) string {
	cause := actual.Reason
	if cause == "" && (actual.Restarts > 0 || actual.State == runstate.Exited) {
		cause = fmt.Sprintf("exit code %d", actual.ExitCode)
	}

	var reason string
	switch limit := TimeToStart(spec, actual); {
	case endedEarly:
		return fmt.Sprintf("%s (it must stay ready for %s)", cmp.Or(cause, "exited"), spec.Update.MinReady())
	case actual.ExitCode == runstate.ExitUnknown && actual.Restarts >= a.restarts+restartsMax:
		reason = fmt.Sprintf("restarted %d times", actual.Restarts-a.restarts)
	case actual.State != runstate.Ready && t.Misses(a.since, limit):
		reason = fmt.Sprintf("not ready within %s of its start", limit)
		if actual.IsFetching() {
			reason = fmt.Sprintf("its start made no progress for %s", limit)
		}
	default:
		return ""
	}

	if cause != "" {
		return reason + ": " + cause
	}
	return reason
}

// FindFailure returns the first of the published failures that concerns a write and its revision, or nil. isGood is set
// if that revision is the good one.
func FindFailure(failures []schema.RolloutFailure, dots, digest uint64, isGood bool) *schema.RolloutFailure {
	for i := range failures {
		f := &failures[i]
		// Instances are judged only until their revision is good. A later failure comes from a cell that had missed that.
		outdated := isGood && f.Kind != schema.FailedToPlace
		if f.Dots == dots && f.Digest == digest && !outdated {
			return f
		}
	}

	return nil
}

// Prover returns the cell that records a revision as good, which is that of the first updated replica. It returns 0
// until the revision has passed its probation in every placed replica. Those whose cell is down or emptying need not pass.
func Prover(replicas []decide.Replica, cell func(wire.CellID) *placement.Cell) wire.CellID {
	var prover wire.CellID
	for _, replica := range replicas {
		if replica.Updated && replica.Passed {
			prover = cmp.Or(prover, replica.Cell)
		} else if !replica.Waiting && !cell(replica.Cell).Emptying() {
			return 0
		}
	}

	return prover
}
