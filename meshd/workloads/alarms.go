package workloads

import (
	"cmp"
	"fmt"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/workloads/reconcile"
)

const (
	// crashesAlarming exits of an instance within crashWindow raise an alarm.
	crashesAlarming = 3
	crashWindow     = 15 * time.Minute
)

// workloadAlarms adds the alarms that every cell derives about a workload.
func (r *reporter) workloadAlarms(w *api.WorkloadStatus, add func(api.Alarm)) {
	view := r.o.views.workloads[w.Key]
	name := view.name
	raise := func(code api.AlarmCode, severity api.Severity, text, hint string) {
		add(code.New(severity, name+": "+text, hint).ForWorkload(w.Key))
	}

	volumeAlarms(w, add)
	r.o.tenancy.failoverAlarm(view, add)

	// A limit that it has hit is the only reason that a ready instance can have.
	for _, instance := range w.Instances {
		if instance.State == api.InstanceReady && instance.Reason != "" {
			raise(api.AlarmWorkloadLimit, api.Warning, "on cell "+instance.Cell+": "+instance.Reason,
				"the warning ends ten minutes after the last time")
			break
		}
	}

	// A shortfall is only a warning until it becomes an outage. A first deploy that stalls is nothing else than an outage.
	inOutage := r.inOutage(view)
	if inOutage {
		text := fmt.Sprintf("%d of %d replicas are serving: %s", w.Serving, w.Replicas, cmp.Or(w.Reason, string(w.State)))
		raise(api.AlarmWorkloadUnavailable, api.Critical, text, "colloid explain "+name)
	} else if w.State == api.WorkloadUnsatisfied || w.State == api.WorkloadInvalid {
		raise(api.AlarmWorkloadUnavailable, api.Warning, w.Reason, "colloid explain "+name)
	}

	switch {
	case w.State == api.WorkloadStalled && inOutage && r.o.failures.isFirstDeploy(view):
	case w.State == api.WorkloadStalled, w.State == api.WorkloadHeld:
		raise(api.AlarmWorkloadUpdateFailed, api.Critical, w.Reason, "apply a version that works, or `colloid rollout undo "+name+"`")
	case w.State == api.WorkloadFailed && view.isScheduled():
		raise(api.AlarmWorkloadFailed, api.Critical, w.Reason, "see `colloid logs "+name+"`; a run that succeeds clears this alarm")
	case w.State == api.WorkloadFailed:
		raise(api.AlarmWorkloadFailed, api.Critical, w.Reason, "read its log, then change the workload or delete it")
	case r.o.jobs.followsFailure(view):
		raise(api.AlarmWorkloadFailed, api.Critical, "its last run failed, and the next one has not finished yet",
			"see its runs with `colloid explain "+name+"`; a run that succeeds clears this alarm")
	}

	if missed := r.o.jobs.missedRun(view); missed != "" {
		hint := "see its runs with `colloid explain " + name + "`; the timeout key stops a run that hangs"
		add(api.AlarmJobMissed.Critical(missed, hint).ForWorkload(w.Key))
	}

	for _, kind := range workloadKinds {
		if other := kind + name; other > w.Key && r.o.views.workloads[other] != nil { // each pair once
			text := w.Key + " and " + other + " have the same name, so their instances cannot be told apart"
			add(api.AlarmWorkloadNameClash.Critical(text, "delete one of them").ForWorkload(w.Key).Affecting(other))
		}
	}
}

// followsFailure reports whether a scheduled job is running again after a run that failed.
func (j *jobs) followsFailure(view *workloadView) bool {
	past := j.o.views.rollout(view).runs.past
	if !view.isScheduled() || len(past) == 0 || view.finished() >= view.plan.Desired {
		return false
	}
	return past[0].exitCode != 0 && past[0].exitCode != exitForgotten
}

// crashes is the recent history of a local instance's exits.
type crashes struct {
	times  []clock.Instant // the last crashesAlarming, oldest first
	reason string          // of the last one
}

// areFrequent reports whether the exits deserve an alarm.
func (c crashes) areFrequent() bool {
	return len(c.times) == crashesAlarming && c.span() <= crashWindow
}

// areOver reports whether the time since frequent exits is clearly longer than the time between them.
func (c crashes) areOver(now clock.Instant) bool {
	return now.Sub(c.times[len(c.times)-1]) > max(3*c.span(), recoveryAfter)
}

func (c crashes) span() time.Duration { return c.times[len(c.times)-1].Sub(c.times[0]) }

// noteExit logs an exit that a new report from runnerd reveals, and counts it if the instance is restarted.
func (sv *supervisor) noteExit(view *workloadView, l *localInstance, next *reconcile.Actual) {
	switch {
	case !l.exists():
		l.crashes = crashes{}
	case next.State == reconcile.Exited && l.actual.State != reconcile.Exited:
		sv.logInstance(controller.LevelInfo, "an instance has exited", view, l, exitReason(next))
	case next.Restarts > l.actual.Restarts:
		times := append(l.crashes.times, sv.o.host.Now())
		l.crashes = crashes{times: times[max(0, len(times)-crashesAlarming):], reason: exitReason(next)}
		sv.logInstance(controller.LevelWarning, "restarting an instance", view, l, l.crashes.reason)
		if l.crashes.areFrequent() {
			view.crashes = l.crashes
		}
	}
}

// crashAlarm warns about a local instance that keeps exiting, even if it is ready in between. The alarm has the code of
// an outage, so that it merely becomes critical if the instance stays down.
func (r *reporter) crashAlarm(view *workloadView, add func(api.Alarm)) {
	now := r.o.host.Now()
	for _, l := range view.local {
		if !l.crashes.areFrequent() || !l.exists() || l.stopping || l.actual.State == reconcile.Exited {
			continue
		}
		if l.actual.State != reconcile.Backoff && l.crashes.areOver(now) {
			continue
		}

		text := fmt.Sprintf("%s/%d keeps crashing, and has been restarted %d times: %s", view.name, l.slot, l.actual.Restarts,
			l.crashes.reason)
		add(api.AlarmWorkloadUnavailable.Warning(text, "colloid logs "+view.name).ForWorkload(view.key))
		return
	}

	// A move is an attempt and not a recovery. The alarm stays until the next cell has had the time to count the exits.
	areRecent := view.crashes.areFrequent() && !view.crashes.areOver(now)
	if areRecent && view.finished() < view.plan.Desired && r.o.failures.failedOn(view, r.o.self, view.digest) {
		text := view.name + " kept crashing, and is being tried again: " + view.crashes.reason
		add(api.AlarmWorkloadUnavailable.Warning(text, "colloid logs "+view.name).ForWorkload(view.key))
	}
}
