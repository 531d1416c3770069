package summary

import (
	"cmp"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/meshd/clock"
)

const (
	// OutageAfter is how long a workload may stay below its desired count, without progress, before an alarm is raised.
	OutageAfter = 30 * time.Second
	// recoveryAfter is how long the desired count must hold to end an outage. A crashing process can be briefly ready.
	recoveryAfter = 5 * time.Second
)

// Availability sums up the instances of a workload.
type Availability struct {
	Digest  uint64 // of the desired revision
	Wanted  int    // replicas that have not finished
	Blocked bool   // by a dependency
	Serving int
	Updated int // serving at the desired revision
	// These report whether an instance is on its first attempt to start, and whether such a one is fetching its image.
	Starting, Fetching bool
	// Deploying is set if such an instance belongs to the first deploy and is within its deadline. No service is lost yet.
	Deploying bool
	// Lost is set if no instance is serving, and the workload is a service that has worked before.
	Lost bool
}

// Outage tracks how long a workload has been below its desired count.
type Outage struct {
	since     clock.Instant // start of the shortfall, or its last progress
	healthy   clock.Instant // when the desired count was reached; 0 during a shortfall
	fetching  bool          // a first attempt is fetching its image
	starting  bool          // a first attempt is starting
	deploying bool          // see Availability
	blocked   bool          // by a dependency
	digest    uint64
	peak      int // most instances ready at digest
}

// Observe takes in the present availability. Progress restarts the time to the alarm: an image is being fetched, or
// more instances of the desired revision are ready than ever before.
func (u *Outage) Observe(now clock.Instant, seen Availability) {
	isFirstVisit := u.since == 0
	// A fetch has lasted until now, even if it is over, and so has the wait for a dependency that has just been met.
	progress := u.fetching || (u.blocked && !seen.Blocked)
	if u.digest != seen.Digest {
		u.digest = seen.Digest
		u.peak = 0
	}
	if seen.Updated > u.peak {
		u.peak = seen.Updated
		progress = true
	}

	// After a lasting recovery, a shortfall is a new outage. After a brief one, the earlier outage goes on.
	recovered := u.HealthyFor(now) >= recoveryAfter
	if isFirstVisit || progress || recovered {
		u.since = now
	}

	u.starting = seen.Starting
	u.fetching = seen.Fetching && !seen.Lost // a pull can take an hour, during which the site would be down unnoticed
	u.blocked = seen.Blocked
	u.deploying = seen.Deploying
	if seen.Serving < seen.Wanted {
		u.healthy = 0
	} else if u.healthy == 0 {
		u.healthy = now
	}
}

// IsHealthy reports whether the workload has its desired count.
func (u *Outage) IsHealthy() bool { return u.healthy != 0 }

// HealthyFor returns for how long the workload has had its desired count.
func (u *Outage) HealthyFor(now clock.Instant) time.Duration { return now.Sub(cmp.Or(u.healthy, now)) }

// Overdue reports whether the shortfall deserves an alarm.
func (u *Outage) Overdue(now clock.Instant, spec *workload.Spec) bool {
	if u.healthy != 0 || u.fetching || u.deploying || now.Sub(u.since) <= OutageAfter {
		return false
	}
	inStartPeriod := u.starting && now.Sub(u.since) <= time.Duration(spec.Health.StartPeriodMillisecond)*time.Millisecond
	return !inStartPeriod
}

const (
	// CrashesAlarming exits of an instance within crashWindow raise an alarm.
	CrashesAlarming = 3
	crashWindow     = 15 * time.Minute
)

// Crashes is the recent history of a local instance's exits.
type Crashes struct {
	times  []clock.Instant // the last CrashesAlarming, oldest first
	Reason string          // of the last one
}

// Add notes an exit.
func (c *Crashes) Add(now clock.Instant, reason string) {
	times := append(c.times, now)
	c.times = times[max(0, len(times)-CrashesAlarming):]
	c.Reason = reason
}

// AreFrequent reports whether the exits deserve an alarm.
func (c *Crashes) AreFrequent() bool {
	return len(c.times) == CrashesAlarming && c.span() <= crashWindow
}

// AreOver reports whether the time since frequent exits is clearly longer than the time between them.
func (c *Crashes) AreOver(now clock.Instant) bool {
	return now.Sub(c.times[len(c.times)-1]) > max(3*c.span(), recoveryAfter)
}

func (c *Crashes) span() time.Duration { return c.times[len(c.times)-1].Sub(c.times[0]) }
