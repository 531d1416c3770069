package summary

import (
	"cmp"
	"fmt"

	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/job"
)

// History is what the alarms of a workload depend on, besides its present state.
type History struct {
	InOutage      bool          // replicas have been missing for too long
	IsFirstDeploy bool          // no revision has been good yet
	Schedule      *job.Schedule // nil unless it is a scheduled job
	NextRun       int64         // in Unix seconds
	GoodRelease   uint32        // the last good release before the project's current one, or 0
}

// Alarms adds the alarms of a workload whose state has been set by Summarize.
func (h History) Alarms(w *api.WorkloadStatus, add func(api.Alarm)) {
	name := schema.WorkloadName(w.Key)
	raise := func(code api.AlarmCode, severity api.Severity, text, hint string) {
		add(code.New(severity, name+": "+text, hint).ForWorkload(w.Key))
	}

	// A limit that it has hit is the only reason that a ready instance can have.
	for _, instance := range w.Instances {
		if instance.State == api.InstanceReady && instance.Reason != "" {
			raise(api.AlarmWorkloadLimit, api.Warning, "on cell "+instance.Cell+": "+instance.Reason,
				"the warning ends ten minutes after the last time")
			break
		}
	}

	// A shortfall is only a warning until it becomes an outage. A first deploy that stalls is nothing else than an outage.
	if h.InOutage {
		text := fmt.Sprintf("%d of %d replicas are serving: %s", w.Serving, w.Replicas, cmp.Or(w.Reason, string(w.State)))
		raise(api.AlarmWorkloadUnavailable, api.Critical, text, cmdline.Format("colloid explain %s", name))
	} else if w.State == api.WorkloadUnsatisfied || w.State == api.WorkloadInvalid {
		raise(api.AlarmWorkloadUnavailable, api.Warning, w.Reason, cmdline.Format("colloid explain %s", name))
	}

	switch {
	case w.State == api.WorkloadStalled && h.InOutage && h.IsFirstDeploy:
	case w.State == api.WorkloadStalled, w.State == api.WorkloadHeld:
		hint := "apply a version that works, or " + api.RollbackAdvice(cmp.Or(w.Project, name), h.GoodRelease)
		if w.VolumeGroup != "" {
			hint += "; if it has changed the data, add --with-data"
		}
		raise(api.AlarmWorkloadUpdateFailed, api.Critical, w.Reason, hint)
	case w.State == api.WorkloadFailed && h.Schedule != nil:
		raise(api.AlarmWorkloadFailed, api.Critical, w.Reason, "see `"+cmdline.Format("colloid logs %s", name)+
			"`; a run that succeeds clears this alarm")
	case w.State == api.WorkloadFailed:
		raise(api.AlarmWorkloadFailed, api.Critical, w.Reason, "read its log, then change the workload or delete it")
	case h.Schedule != nil && h.Schedule.FollowsFailure():
		raise(api.AlarmWorkloadFailed, api.Critical, "its last run failed, and the next one has not finished yet",
			"see its runs with `"+cmdline.Format("colloid explain %s", name)+"`; a run that succeeds clears this alarm")
	}

	if h.Schedule != nil {
		h.missedRun(w.Key, add)
	}
}

func (h History) missedRun(key string, add func(api.Alarm)) {
	due := h.Schedule.Missed(h.NextRun)
	if due == 0 {
		return
	}

	name := schema.WorkloadName(key)
	text := name + " has missed its run of " + job.FormatTime(due)
	if h.Schedule.IsActive() {
		text += ", because the previous run has not finished"
	}

	hint := "see its runs with `" + cmdline.Format("colloid explain %s", name) + "`; the timeout key stops a run that hangs"
	add(api.AlarmJobMissed.Critical(text, hint).ForWorkload(key))
}

// ExposedPorts warns about the databases that a workload opens to everyone. spec may be nil.
func ExposedPorts(key string, spec *workload.Spec, add func(api.Alarm)) {
	if spec == nil {
		return
	}

	for _, port := range spec.Ports {
		if database := spec.ExposedDatabase(port); database != "" {
			text := fmt.Sprintf("%s: the port of %s is published on every address, as %s", schema.WorkloadName(key), database, port.HostString())
			hint := fmt.Sprintf("other workloads do not need that: remove it or write 127.0.0.1:%s; 0.0.0.0:%[1]s keeps it open", port)
			add(api.AlarmPortExposed.Warning(text, hint).ForWorkload(key).ForItem(port.HostString()))
		}
	}
}
