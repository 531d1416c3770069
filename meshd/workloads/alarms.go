package workloads

import (
	"cmp"
	"fmt"

	"colloid.net/internal/cmdline"
	"colloid.net/ipc/api"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/workloads/runstate"
	"colloid.net/meshd/workloads/summary"
)

// SetGoodRelease supplies the release to which a project should return after a failed update, or 0.
func (o *Orchestrator) SetGoodRelease(of func(project string) uint32) { o.goodRelease = of }

// workloadAlarms adds the alarms that every cell derives about a workload.
func (r *reporter) workloadAlarms(w *api.WorkloadStatus, add func(api.Alarm)) {
	view := r.views.workloads[w.Key]
	name := view.name

	history := summary.History{
		InOutage:      r.inOutage(view),
		IsFirstDeploy: r.failures.isFirstDeploy(view),
		HasEdit:       view.wanted != nil && view.wanted.HasEdit(),
		Schedule:      r.jobs.scheduleOf(view),
		NextRun:       view.nextRun,
		Halt:          view.halt(),
	}
	if r.goodRelease != nil {
		history.GoodRelease = r.goodRelease(cmp.Or(w.Project, name))
	}
	if view.restoring != nil {
		r.restoreAlarm(view, add)
	} else {
		history.Alarms(w, add)
	}
	summary.ExposedPorts(w.Key, view.spec, add)
	keptImageAlarm(view, add)

	for _, kind := range workloadKinds {
		if other := kind + name; other > w.Key && r.views.workloads[other] != nil { // each pair once
			text := w.Key + " and " + other + " have the same name, so their instances cannot be told apart"
			add(api.AlarmWorkloadNameClash.Critical(text, "Delete one of the two workloads.").ForWorkload(w.Key).Affecting(other))
		}
	}
}

// noteExit logs an exit that a new report from runnerd reveals, and counts it if the instance is restarted.
func (sv *supervisor) noteExit(view *workloadView, l *localInstance, next *runstate.Actual) {
	switch {
	case !l.exists():
		l.crashes = summary.Crashes{}
	case next.State == runstate.Exited && l.actual.State != runstate.Exited:
		sv.logInstance(controller.LevelInfo, "an instance has exited", view, l, exitReason(next))
	case next.Restarts > l.actual.Restarts && (isRoutineExit(l.spec, next) || sv.views.excusesExit(view, next)):
		sv.logInstance(controller.LevelInfo, "restarting an instance", view, l, exitReason(next))
	case next.Restarts > l.actual.Restarts:
		l.crashes.Add(sv.host.Now(), exitReason(next))
		sv.logInstance(controller.LevelWarning, "restarting an instance", view, l, l.crashes.Reason)
		if l.crashes.AreFrequent() {
			view.crashes = l.crashes
		}
	}
}

// crashAlarm warns about a local instance that keeps exiting, even if it is ready in between. The alarm has the code of
// an outage, so that it merely becomes critical if the instance stays down.
func (r *reporter) crashAlarm(view *workloadView, add func(api.Alarm)) {
	now := r.host.Now()
	for _, l := range view.local {
		isEnding := !l.exists() || l.stopping || l.actual.State == runstate.Exited
		if isEnding || !l.crashes.AreFrequent() {
			continue
		}
		if l.actual.State != runstate.Backoff && l.crashes.AreOver(now) {
			continue
		}

		text := fmt.Sprintf("%s/%d keeps crashing, and has been restarted %d times: %s", view.name, l.slot, l.actual.Restarts,
			l.crashes.Reason)
		add(api.AlarmWorkloadUnavailable.Warning(text, crashHint(view.name)).ForWorkload(view.key))
		return
	}

	// A move is an attempt and not a recovery. The alarm stays until the next cell has had the time to count the exits.
	areRecent := view.crashes.AreFrequent() && !view.crashes.AreOver(now)
	if areRecent && view.plan.Finished() < view.plan.Desired && r.failures.failedOn(view, r.self, view.digest) {
		text := view.name + " kept crashing, and is being tried again: " + view.crashes.Reason
		add(api.AlarmWorkloadUnavailable.Warning(text, crashHint(view.name)).ForWorkload(view.key))
	}
}

func crashHint(name string) string {
	return "Look for the program's error with `" + cmdline.Format("colloid logs %s", name) + "`. Colloid keeps restarting the workload."
}
