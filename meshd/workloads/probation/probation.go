// Package probation decides whether a revision is good in a replica: it is once an instance has been ready for min_ready,
// and has failed if the instance ends by itself before that.
package probation

import (
	"time"

	"colloid.net/internal/workload"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/workloads/runstate"
)

// Terms says what an instance has to do to pass.
type Terms struct {
	MinReady time.Duration
	// MayExit is set if an exit with code 0 is no failure. A final one then passes, and ready time adds up across the others.
	MayExit bool
}

// TermsOf returns the terms for a service. mustStay is set if its predecessor served without exiting.
func TermsOf(spec *workload.Spec, mustStay bool) Terms {
	hasCheck := spec.Health.Kind != workload.HealthDefault && spec.Health.Kind != workload.HealthNone
	isServer := hasCheck || len(spec.Ingress) > 0
	comesBack := spec.Restart == workload.RestartAlways

	return Terms{MinReady: spec.Update.MinReady(), MayExit: !mustStay && (comesBack || !isServer)}
}

// Verdict is the result of an observation.
type Verdict uint8

// Verdicts.
const (
	Pending Verdict = iota
	Passed
	Failed // an instance that is restarted can still pass later
)

const (
	// checkInterval is how often a ready instance is observed.
	checkInterval = time.Second
	// creditMax is the most ready time that counts between two observations. A longer gap means that the cell was suspended.
	// The instance may have been suspended too, or the report of its crash may still be waiting.
	creditMax = 2 * checkInterval
)

// Timer measures the ready time of one instance. The zero value has measured none.
type Timer struct {
	seenReady clock.Instant // the last observation, or 0 if the instance was not ready then
	ready     time.Duration // since it last became ready
	earned    time.Duration // in earlier runs that have exited with code 0
}

// Observe takes in the host's latest report. restarted is set if the restart count has risen since the previous call.
// due is when Observe must be called again even without a new report, or clock.Never.
func (t *Timer) Observe(now clock.Instant, terms Terms, actual *runstate.Actual, restarted bool) (v Verdict, due clock.Instant) {
	if t.seenReady != 0 {
		t.ready += min(now.Sub(t.seenReady), creditMax)
	}

	isExcused := terms.MayExit && actual.ExitCode == 0
	switch {
	case actual.State == runstate.Exited && isExcused:
		return Passed, clock.Never
	case actual.State == runstate.Exited:
		return Failed, clock.Never
	case restarted && isExcused:
		*t = Timer{earned: t.earned + t.ready}
	case restarted:
		*t = Timer{}
		if actual.ExitCode != runstate.ExitUnknown {
			v = Failed
		}
	}

	if actual.State != runstate.Ready {
		*t = Timer{earned: t.earned}
		return v, clock.Never
	}

	t.seenReady = now
	left := terms.MinReady - t.earned - t.ready
	if left <= 0 {
		return Passed, clock.Never
	}

	return v, now.Add(min(left, checkInterval))
}
