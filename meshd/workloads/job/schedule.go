// Package job holds the rules for scheduled runs and for dependencies between workloads. Its functions depend only on
// their arguments.
package job

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/meshd/workloads/decide"
)

const (
	// triggerStagger separates the cells' attempts to start a scheduled run, so that normally only the first writes.
	triggerStagger = 2 * time.Second
	// clockSkewMax is how far ahead of this cell's clock the latest run may be dated. A later date is from a wrong clock,
	// and must not hold up the schedule.
	clockSkewMax = 10 * time.Minute
	// missedAfter is how long a run may be overdue before it counts as missed.
	missedAfter = 2 * time.Minute
	// pastRunsMax limits the history of a scheduled job.
	pastRunsMax = 20
	// exitForgotten stands for the result of a run that was discarded by a change of the job. It is not a failure.
	exitForgotten = -2
)

// Runs is the value of schema.RolloutRun: the latest run of a scheduled job, and the results of earlier ones.
type Runs struct {
	Latest uint32 // see workload.Spec.Run
	Digest uint64 // of the spec that was scheduled
	Dots   uint64 // of the operator's write of that spec
	Past   []Run  // newest first
}

// Run is one run of a scheduled job.
type Run struct {
	Minute   uint32 // since the Unix epoch
	ExitCode int
}

// Encode returns "MINUTE DIGEST DOTS", followed by " MINUTE:EXIT" for each past run.
func (r Runs) Encode() []byte {
	value := fmt.Appendf(nil, "%d %016x %016x", r.Latest, r.Digest, r.Dots)
	for _, past := range r.Past {
		value = fmt.Appendf(value, " %d:%d", past.Minute, past.ExitCode)
	}
	return value
}

// ParseRuns is the inverse of Encode. It returns the zero value for a malformed one, and skips malformed history.
func ParseRuns(value []byte) Runs {
	words := strings.Fields(string(value))
	if len(words) < 3 {
		return Runs{}
	}

	latest, errLatest := strconv.ParseUint(words[0], 10, 32)
	digest, errDigest := strconv.ParseUint(words[1], 16, 64)
	dots, errDots := strconv.ParseUint(words[2], 16, 64)
	if errors.Join(errLatest, errDigest, errDots) != nil {
		return Runs{}
	}

	r := Runs{Latest: uint32(latest), Digest: digest, Dots: dots}
	for _, word := range words[3:min(len(words), 3+pastRunsMax)] {
		var past Run
		if _, err := fmt.Sscanf(word, "%d:%d", &past.Minute, &past.ExitCode); err == nil {
			r.Past = append(r.Past, past)
		}
	}

	return r
}

// startedAt returns the Unix time of the latest run, or 0 if there is none or a wrong clock has dated it.
func (r Runs) startedAt(now time.Time) int64 {
	started := int64(r.Latest) * 60
	if started > now.Add(clockSkewMax).Unix() {
		return 0
	}
	return started
}

// Schedule is what a cell knows about a scheduled job at one moment.
type Schedule struct {
	Spec   *workload.Spec // as the operator applied it
	Digest uint64         // of Spec
	Dots   uint64         // identify the operator's write
	Runs   Runs
	Plan   *decide.Plan // for the latest run
	Now    time.Time
}

// Due returns the Unix time of the next run, or 0 if there is none. planned is the previous result, which stays until
// its run has started, so that a run is not skipped while it waits for the one before.
func (s Schedule) Due(planned int64) int64 {
	last := s.Runs.startedAt(s.Now)
	upcoming := s.Spec.NextRun(max(last, s.Now.Unix()))

	hasStarted := planned <= last
	clockWasSetBack := planned > upcoming
	isStopped := s.Spec.Replicas == 0
	if hasStarted || clockWasSetBack || isStopped {
		return upcoming
	}

	return planned
}

// Wait returns how long a cell has yet to wait before it starts the run that is due. Any cell may start it, and turn is
// the number of cells that try first.
func (s Schedule) Wait(due int64, turn int) time.Duration {
	return time.Unix(due, 0).Sub(s.Now) + time.Duration(turn)*triggerStagger
}

// IsActive reports whether the latest run has yet to finish.
func (s Schedule) IsActive() bool { return s.Plan.Finished() < s.Plan.Desired }

// Start returns the record that starts the run that is due. The latest run must be over.
func (s Schedule) Start(due int64) Runs {
	next := Runs{Latest: uint32(s.Now.Unix() / 60), Digest: s.Digest, Dots: s.Dots}
	if s.Spec.NoFailover {
		// A cell that is late must not make a second run of one that another cell has begun.
		next.Latest = uint32(lastDue(s.Spec, due, s.Now.Unix()) / 60)
	}

	history := s.History()
	next.Past = history[:min(len(history), pastRunsMax)]
	return next
}

// History lists the runs, newest first. The exit code of the first means nothing while it is active.
func (s Schedule) History() []Run {
	if s.Runs.Latest == 0 {
		return nil
	}

	return append([]Run{{s.Runs.Latest, s.exitCode()}}, s.Runs.Past...)
}

// exitCode returns the first exit code other than 0 among the replicas of the latest run.
func (s Schedule) exitCode() int {
	// The result is gone once the job has been changed, or scaled to zero.
	if s.Runs.Digest != s.Digest || s.Plan.Desired == 0 {
		return exitForgotten
	}

	for _, replica := range s.Plan.Replicas {
		if replica.ExitCode != 0 {
			return int(replica.ExitCode)
		}
	}

	return 0
}

// FollowsFailure reports whether the job is running again after a run that failed.
func (s Schedule) FollowsFailure() bool {
	if len(s.Runs.Past) == 0 || !s.IsActive() {
		return false
	}

	code := s.Runs.Past[0].ExitCode
	return code != 0 && code != exitForgotten
}

// Missed returns the first scheduled Unix time since the latest run that has passed without a run, or 0. due is the
// result of Due.
func (s Schedule) Missed(due int64) int64 {
	if s.Spec.Replicas == 0 {
		return 0
	}

	// Due skips the times that passed while this cell was down. The latest run tells them, unless the job has been
	// edited since: it may have been stopped, or have had another schedule.
	if started := s.Runs.startedAt(s.Now); started != 0 && s.Runs.Dots == s.Dots {
		due = s.Spec.NextRun(started)
	}
	if s.Now.Sub(time.Unix(due, 0)) < missedAfter {
		return 0
	}

	return due
}

// lastDue returns the last scheduled time from first up to now, or now itself if very many have passed. All are Unix seconds.
func lastDue(spec *workload.Spec, first, now int64) int64 {
	const stepsMax = 1000

	due := first
	for range stepsMax {
		next := spec.NextRun(due)
		if next == 0 || next > now {
			return due
		}
		due = next
	}

	return now
}

// FormatTime formats a Unix time in seconds as RFC 3339, in UTC.
func FormatTime(seconds int64) string { return time.Unix(seconds, 0).UTC().Format(time.RFC3339) }
