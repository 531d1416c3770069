package workloads

import (
	"slices"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/job"
	"colloid.net/meshd/workloads/placement"
)

// scheduledRun returns the latest run of a scheduled job, or r itself. Each run is a revision of its own.
func scheduledRun(r revision, rollout *rolloutView) revision {
	if r.spec.Schedule == "" || rollout.runs.Digest != r.digest {
		return r
	}

	run := *r.spec
	run.Schedule = ""
	run.TimeZone = ""
	run.Run = rollout.runs.Latest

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
	schedule := j.scheduleOf(view)
	if schedule == nil || j.cells.mode.booting || view.restoring != nil {
		return
	}

	view.nextRun = schedule.Due(view.nextRun)
	if view.nextRun == 0 {
		return // the schedule has no further run
	}
	if view.wanted.Replicas == 0 {
		j.abandonRun(view, schedule.Runs)
		return
	}

	// The cells try in the order of their IDs.
	turn := slices.IndexFunc(j.cells.cluster.Live, func(c *placement.Cell) bool { return c.ID == j.self })
	if wait := schedule.Wait(view.nextRun, max(turn, 0)); wait > 0 {
		j.wakeAt(view, j.host.Now().Add(min(wait, time.Minute))) // the time of day may be adjusted
		return
	}
	if schedule.IsActive() || view.finishesRun {
		return
	}

	j.host.Publish(schema.RolloutKey(view.name, schema.RolloutRun), schedule.Start(view.nextRun).Encode())
}

// scheduleOf returns the state of a scheduled job, or nil for any other workload.
func (j *jobs) scheduleOf(view *workloadView) *job.Schedule {
	if !view.isScheduled() {
		return nil
	}

	return &job.Schedule{
		Spec: view.wanted, Digest: view.wantedDigest, Dots: view.dots,
		Runs: j.views.rollout(view).runs, Plan: &view.plan, Now: j.host.Wall(),
	}
}

// abandonRun ends the latest run of a stopped job if it has left no result, so that `colloid start` does not resume it.
func (j *jobs) abandonRun(view *workloadView, latest job.Runs) {
	isReliable := j.cells.mode.authoritative && !view.settling(j.host.Now())
	if isReliable && latest.Digest == view.wantedDigest && !j.archive.names(view, view.digest) {
		latest.Digest = 0
		j.host.Publish(schema.RolloutKey(view.name, schema.RolloutRun), latest.Encode())
	}
}
