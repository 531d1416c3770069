package workloads

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/placement"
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

// runs is the value of schema.RolloutRun: the latest run of a scheduled job, and the results of earlier ones.
type runs struct {
	latest uint32    // see workload.Spec.Run
	digest uint64    // of the spec that was scheduled
	dots   uint64    // of the operator's write of that spec
	past   []pastRun // newest first
}

type pastRun struct {
	minute   uint32
	exitCode int
}

// encode returns "MINUTE DIGEST DOTS", followed by " MINUTE:EXIT" for each past run.
func (r runs) encode() []byte {
	value := fmt.Appendf(nil, "%d %016x %016x", r.latest, r.digest, r.dots)
	for _, past := range r.past {
		value = fmt.Appendf(value, " %d:%d", past.minute, past.exitCode)
	}
	return value
}

// parseRuns is the inverse of encode. It returns the zero value for a malformed one, and skips malformed history.
func parseRuns(value []byte) runs {
	words := strings.Fields(string(value))
	if len(words) < 3 {
		return runs{}
	}

	latest, errLatest := strconv.ParseUint(words[0], 10, 32)
	digest, errDigest := strconv.ParseUint(words[1], 16, 64)
	dots, errDots := strconv.ParseUint(words[2], 16, 64)
	if errors.Join(errLatest, errDigest, errDots) != nil {
		return runs{}
	}

	r := runs{latest: uint32(latest), digest: digest, dots: dots}
	for _, word := range words[3:min(len(words), 3+pastRunsMax)] {
		var past pastRun
		if _, err := fmt.Sscanf(word, "%d:%d", &past.minute, &past.exitCode); err == nil {
			r.past = append(r.past, past)
		}
	}

	return r
}

// startedAt returns the Unix time of the latest run, or 0 if there is none or a wrong clock has dated it.
func (r runs) startedAt(now time.Time) int64 {
	started := int64(r.latest) * 60
	if started > now.Add(clockSkewMax).Unix() {
		return 0
	}
	return started
}

// scheduledRun returns the latest run of a scheduled job, or r itself. Each run is a revision of its own.
func scheduledRun(r revision, rollout *rolloutView) revision {
	if r.spec.Schedule == "" || rollout.runs.digest != r.digest {
		return r
	}

	run := *r.spec
	run.Schedule = ""
	run.TimeZone = ""
	run.Run = rollout.runs.latest

	raw, err := workload.Encode(&run)
	if err != nil {
		return r
	}

	return revision{&run, raw, run.InstanceDigest()}
}

func (v *workloadView) isScheduled() bool {
	return !v.frozen && v.wanted != nil && v.wanted.Schedule != ""
}

// triggerRun starts a scheduled run if one is due. A run waits for the previous one to complete.
func (j *jobs) triggerRun(view *workloadView) {
	if !view.isScheduled() || j.o.cells.mode.booting {
		return
	}

	now := j.o.host.Wall()
	previous := j.o.views.rollout(view).runs
	last := previous.startedAt(now)
	upcoming := view.wanted.NextRun(max(last, now.Unix()))
	hasStarted := view.nextRun <= last

	clockWasSetBack := view.nextRun > upcoming
	if hasStarted || clockWasSetBack {
		view.nextRun = upcoming
	}
	if view.nextRun == 0 {
		return // the schedule has no further run
	}

	if view.wanted.Replicas == 0 {
		view.nextRun = upcoming
		j.abandonRun(view, previous)
		return
	}

	// Any cell may start the run. They try in the order of their IDs; see triggerStagger.
	turn := slices.IndexFunc(j.o.cells.cluster.Live, func(c *placement.Cell) bool { return c.ID == j.o.self })
	if wait := time.Unix(view.nextRun, 0).Sub(now) + time.Duration(max(turn, 0))*triggerStagger; wait > 0 {
		j.o.wakeAt(view, j.o.host.Now().Add(min(wait, time.Minute))) // the time of day may be adjusted
		return
	}
	if view.finished() < view.plan.Desired || view.finishesRun {
		return
	}

	next := runs{latest: uint32(now.Unix() / 60), digest: view.wantedDigest, dots: view.dots}
	if view.wanted.NoFailover {
		// A cell that is late must not make a second run of one that another cell has begun.
		next.latest = uint32(lastDue(view.wanted, view.nextRun, now.Unix()) / 60)
	}
	if previous.latest != 0 {
		next.past = append([]pastRun{{previous.latest, exitCodeOf(view, previous)}}, previous.past...)
		next.past = next.past[:min(len(next.past), pastRunsMax)]
	}

	j.o.host.Publish(schema.RolloutKey(view.name, schema.RolloutRun), next.encode())
}

// abandonRun ends the latest run of a stopped job if it has left no result, so that `colloid start` does not resume it.
func (j *jobs) abandonRun(view *workloadView, latest runs) {
	isReliable := j.o.cells.mode.authoritative && !view.settling(j.o.host.Now())
	if isReliable && latest.digest == view.wantedDigest && !j.o.archive.names(view, view.digest) {
		latest.digest = 0
		j.o.host.Publish(schema.RolloutKey(view.name, schema.RolloutRun), latest.encode())
	}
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

// exitCodeOf returns the first exit code other than 0 among the replicas of the latest run, which must be over.
func exitCodeOf(view *workloadView, r runs) int {
	// The result is gone once the job has been changed, or scaled to zero.
	if r.digest != view.wantedDigest || view.plan.Desired == 0 {
		return exitForgotten
	}

	for _, replica := range view.plan.Replicas {
		if replica.ExitCode != 0 {
			return int(replica.ExitCode)
		}
	}

	return 0
}

// history lists the runs of a scheduled job, newest first.
func (j *jobs) history(view *workloadView) (list []api.JobRun) {
	r := j.o.views.rollout(view).runs
	if !view.isScheduled() || r.latest == 0 {
		return nil
	}

	for _, run := range append([]pastRun{{r.latest, exitCodeOf(view, r)}}, r.past...) {
		list = append(list, api.JobRun{
			Started: formatUnix(int64(run.minute) * 60), Result: exitText(api.InstanceInfo{ExitCode: &run.exitCode}),
		})
	}

	if view.finished() < view.plan.Desired {
		list[0].Result = "active"
	}

	return list
}

// missedRun describes the first scheduled time since the latest run that has passed without a run, or returns "".
func (j *jobs) missedRun(view *workloadView) string {
	now := j.o.host.Wall()
	r := j.o.views.rollout(view).runs
	if !view.isScheduled() || view.wanted.Replicas == 0 {
		return ""
	}

	due := view.nextRun
	// nextRun skips the times that passed while this cell was down. The latest run tells them, unless the job has been
	// edited since: it may have been stopped, or have had another schedule.
	if started := r.startedAt(now); started != 0 && r.dots == view.dots {
		due = view.wanted.NextRun(started)
	}
	if due == 0 || now.Sub(time.Unix(due, 0)) < missedAfter {
		return ""
	}

	text := view.name + " has missed its run of " + formatUnix(due)
	if view.finished() < view.plan.Desired {
		text += ", because the previous run has not finished"
	}

	return text
}

func formatUnix(seconds int64) string { return time.Unix(seconds, 0).UTC().Format(time.RFC3339) }
