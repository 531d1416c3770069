// Package gap tracks the times at which a service is between two instances.
//
// The rest of a project may fail during such a gap through no fault of its own. The edges therefore delay and repeat the
// project's requests, and the exits of its other services are excused. Each cell derives the gaps from the instance
// records, so nothing is stored.
package gap

import (
	"time"

	"colloid.net/meshd/clock"
)

const (
	// Settling is how long a gap still explains failures after its end. Many servers listen before they work, and
	// their clients need time to reconnect.
	Settling = 15 * time.Second
	// ExcuseMax is the longest time for which one gap excuses the exits of other services.
	ExcuseMax = 3 * time.Minute
	// SteadyAfter is how long a service must have served for its crash to open a gap. A crash loop thus opens only one.
	SteadyAfter = time.Minute
	// newsDelay is by how much the report of a crash may arrive after that of a crash which it has caused.
	newsDelay = 2 * time.Second
)

// Cause is the reason why a service has no ready instance.
type Cause uint8

// Causes.
const (
	Stopped   Cause = iota + 1 // by Colloid or by its host
	Lost                       // with its host
	Crashed                    // it has exited with an error
	Quit                       // it has exited with code 0, as workers do to recycle themselves
	Unhealthy                  // it fails its health check
)

// Tracker follows one service. The zero value knows nothing about it.
type Tracker struct {
	serving clock.Instant // since when it has had a ready instance, or 0
	cause   Cause         // of its latest absence

	// The latest gap. closed is clock.Never until the service has returned.
	opened, closed clock.Instant
	isCrash        bool

	replaced clock.Instant // see Replace
}

// IsNew reports whether the service has neither served nor been absent so far.
func (t *Tracker) IsNew() bool { return t.serving == 0 && t.cause == 0 }

// Serves reports whether the service has a ready instance.
func (t *Tracker) Serves() bool { return t.serving != 0 }

// Absence returns why the service has lost its last ready instance, or 0 if it has not.
func (t *Tracker) Absence() Cause {
	if t.Serves() {
		return 0
	}
	return t.cause
}

// Serve notes that the service has a ready instance. It reports whether that ends a gap, however late.
func (t *Tracker) Serve(now clock.Instant) (hasReturned bool) {
	if t.Serves() {
		return false
	}

	t.serving = now
	hasReturned = t.closed == clock.Never
	t.closed = min(t.closed, now)
	return hasReturned
}

// Lose notes that the service has lost its last ready instance.
func (t *Tracker) Lose(now clock.Instant, cause Cause) {
	wasSteady := t.Serves() && now.Sub(t.serving) >= SteadyAfter
	t.serving = 0
	t.cause = cause

	wasInterrupted := cause == Stopped || cause == Lost
	if wasInterrupted || (cause == Crashed && wasSteady) {
		t.opened, t.closed = now, clock.Never
		t.isCrash = cause == Crashed
	}
}

// Replace notes that one instance is taking over from another without a gap. The service needs to settle all the same.
func (t *Tracker) Replace(now clock.Instant) { t.replaced = now }

// End returns when the latest gap has ended, or will end because it has lasted for hold. It is 0 if there was none.
func (t *Tracker) End(hold time.Duration) clock.Instant { return min(t.closed, t.opened.Add(hold)) }

// Settled returns until when the service explains failed requests, or 0.
func (t *Tracker) Settled(hold time.Duration) clock.Instant {
	last := max(t.End(hold), t.replaced)
	if t.closed != clock.Never {
		last = max(last, t.closed) // a service that returns late has to settle too
	}
	if last == 0 {
		return 0
	}

	return last.Add(Settling)
}

// Excuse returns until when the latest gap excuses the exits of another service, or 0.
func (t *Tracker) Excuse(other *Tracker) clock.Instant {
	if t.opened == 0 {
		return 0
	}

	// A crash is not excused by the crashes that it has caused.
	lead := t.opened.Sub(other.opened)
	otherCrashedFirst := other.isCrash && lead > newsDelay && lead < ExcuseMax
	if t.isCrash && otherCrashedFirst {
		return 0
	}

	return t.End(ExcuseMax - Settling).Add(Settling)
}

// Member is a service or an unscheduled job of a project, as the routes of one of the project's workloads see it.
type Member struct {
	Tracker
	Key   string
	IsJob bool
	// IsRequired is set if the routed workload probably cannot work without this other one.
	IsRequired bool
	// IsExpected is set if a missing instance should come without an operator's help.
	IsExpected bool
	// LastHeard is the last sign of life from its host, if the service is Lost.
	LastHeard clock.Instant
	Rollout   Rollout
}

// Rollout tells how far a workload's revision has come. Once the rollout is over, only the next one changes it.
type Rollout struct {
	Digest, RestoreID uint64
	HasPredecessor    bool // an instance of another revision may still get requests
	HasBeenReady      bool
	IsComplete        bool // a service's revision is good, or a job has finished
}
