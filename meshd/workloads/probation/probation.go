// Package probation decides whether a revision is good in a replica: it is once an instance has been ready for min_ready,
// and has failed if the instance ends by itself before that.
package probation

import (
	"cmp"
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

// Timer measures the ready time of one instance. The zero value has measured none.
type Timer struct {
	readySince clock.Instant // 0 while it is not ready
	earned     time.Duration // in earlier runs that have exited with code 0
}

// Observe takes in the host's latest report. restarted is set if the restart count has risen since the previous call.
// due is when the verdict may change without a new report, or clock.Never.
func (t *Timer) Observe(now clock.Instant, terms Terms, actual *runstate.Actual, restarted bool) (v Verdict, due clock.Instant) {
	isExcused := terms.MayExit && actual.ExitCode == 0

	switch {
	case actual.State == runstate.Exited && isExcused:
		return Passed, clock.Never
	case actual.State == runstate.Exited:
		return Failed, clock.Never
	case restarted && isExcused:
		t.earned += now.Sub(cmp.Or(t.readySince, now))
		t.readySince = 0
	case restarted:
		*t = Timer{}
		if actual.ExitCode != runstate.ExitUnknown {
			v = Failed
		}
	}

	if actual.State != runstate.Ready {
		t.readySince = 0
		return v, clock.Never
	}

	t.readySince = cmp.Or(t.readySince, now)
	due = t.readySince.Add(terms.MinReady - t.earned)
	if due.Reached(now) {
		return Passed, clock.Never
	}

	return v, due
}
