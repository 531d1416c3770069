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
	HasEdit       bool          // the workload has other files than its release
	Schedule      *job.Schedule // nil unless it is a scheduled job
	NextRun       int64         // in Unix seconds
	GoodRelease   uint32        // the last good release before the project's current one, or 0
	Halt          Halt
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
			raise(api.AlarmWorkloadLimit, api.Warning, "on "+instance.Cell+": "+instance.Reason,
				"Raise that limit, or reduce the workload's usage. This alarm clears ten minutes after the limit was last reached.")
			break
		}
	}

	switch {
	case w.State != api.WorkloadFailed:
	case h.Halt.Cause == FilledDisk:
		raise(api.AlarmWorkloadFillingDisk, api.Critical, "stopped "+w.Reason, fmt.Sprintf(
			"The container keeps its files. To delete some, run `%s` and `%s`. To discard all, run `colloid up -d --force-recreate SERVICE`.",
			cmdline.Format("colloid start %s", name), cmdline.Format("colloid exec %s rm FILE", name)))
		return
	case h.Halt.Cause == GaveUp:
		raise(api.AlarmWorkloadFailed, api.Critical, w.Reason, fmt.Sprintf(
			"Read the service's output with `%s`. It runs again after `%s`, or when a dependency has restarted.",
			cmdline.Format("colloid logs %s", name), cmdline.Format("colloid start %s", name)))
		return
	}

	// A shortfall is only a warning until it becomes an outage. A first deploy that stalls is nothing else than an outage.
	if h.InOutage {
		text := fmt.Sprintf("%d of %d replicas are serving: %s", w.Serving, w.Replicas, cmp.Or(w.Reason, string(w.State)))
		raise(api.AlarmWorkloadUnavailable, api.Critical, text, shortfallHint(w))
	} else if w.State == api.WorkloadUnsatisfied || w.State == api.WorkloadInvalid {
		raise(api.AlarmWorkloadUnavailable, api.Warning, w.Reason, shortfallHint(w))
	}

	switch {
	case w.State == api.WorkloadStalled && h.InOutage && h.IsFirstDeploy:
	case w.WasGood && (w.State == api.WorkloadStalled || w.State == api.WorkloadHeld):
		raise(api.AlarmWorkloadUpdateFailed, api.Critical, w.Reason, h.relapseHint(w))
	case w.State == api.WorkloadStalled, w.State == api.WorkloadHeld:
		hint := "Apply a version that works, or " + cmdline.RollbackAdvice(cmp.Or(w.Project, name), h.GoodRelease) + "."
		if w.VolumeGroup != "" {
			hint += " If the failed version has changed the data, add --with-data."
		}
		raise(api.AlarmWorkloadUpdateFailed, api.Critical, w.Reason, hint)
	case w.State == api.WorkloadFailed && h.Schedule != nil:
		raise(api.AlarmWorkloadFailed, api.Critical, w.Reason, "Read the job's output with `"+cmdline.Format("colloid logs %s", name)+
			"`. The next successful run clears this alarm.")
	case w.State == api.WorkloadFailed:
		raise(api.AlarmWorkloadFailed, api.Critical, w.Reason,
			"Read the workload's output with `"+cmdline.Format("colloid logs %s", name)+
				"`. Then apply a version that works, or delete the workload.")
	case h.Schedule != nil && h.Schedule.FollowsFailure():
		raise(api.AlarmWorkloadFailed, api.Critical, "the last run failed, and the next run has not finished yet",
			"List the job's runs with `"+cmdline.Format("colloid explain %s", name)+"`. The next successful run clears this alarm.")
	}

	if h.Schedule != nil {
		h.missedRun(w.Key, add)
	}
}

// relapseHint returns the remedy for a version that fails although it has been good. An edit does not make a new version.
func (h History) relapseHint(w *api.WorkloadStatus) string {
	name := schema.WorkloadName(w.Key)
	if !h.HasEdit {
		return "This version has worked before, so look for another cause with `" + cmdline.Format("colloid logs %s", name) +
			"`. If a file in a volume is wrong, replace it with `colloid cp`. Then restart the service."
	}

	project := cmp.Or(w.Project, name)
	return "This version has worked before, but its read-only files have been edited. Read `" + cmdline.Format("colloid logs %s", name) +
		"`. If an edit is wrong, correct the file on its host, and run `" + cmdline.Format("colloid restart %s", name) +
		"` there. To undo all edits, run `" + cmdline.Format("colloid rollback %s RELEASE", project) +
		"` with the current release from `" + cmdline.Format("colloid releases %s", project) + "`."
}

// shortfallHint returns the remedy for a workload that lacks replicas. The alarm's text has the cause.
func shortfallHint(w *api.WorkloadStatus) string {
	name := schema.WorkloadName(w.Key)
	switch w.State {
	case api.WorkloadUnsatisfied:
		return "Change the workload or the hosts, " +
			"so that a host can run it. A drained host takes work again after `colloid cells uncordon HOST`. `" +
			cmdline.Format("colloid explain %s", name) + "` compares the hosts."
	case api.WorkloadInvalid:
		return "Upgrade all hosts to the same version of Colloid, or apply the workload again."
	}
	return "Fix that cause, and the workload recovers by itself. For the program's own output, run `" +
		cmdline.Format("colloid logs %s", name) + "`."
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

	hint := "List the job's runs with `" + cmdline.Format("colloid explain %s", name) + "`. To stop runs that hang, " +
		"give the job a timeout."
	add(api.AlarmJobMissed.Critical(text, hint).ForWorkload(key))
}

// ExposedPorts warns about the databases that a workload opens to everyone, and about ports that are more open than
// their lines say. spec may be nil.
func ExposedPorts(key string, spec *workload.Spec, add func(api.Alarm)) {
	if spec == nil {
		return
	}

	for _, port := range spec.Ports {
		if database := spec.ExposedDatabase(port); database != "" {
			text := fmt.Sprintf("%s: the port of %s is published on every address, as %s", schema.WorkloadName(key), database, port.HostString())
			hint := fmt.Sprintf("Remove the published port, which other services do not need, or write 127.0.0.1:%s. "+
				"If the port is meant to be public, write both 0.0.0.0:%[1]s and [::]:%[1]s.", port)
			add(api.AlarmPortExposed.Warning(text, hint).ForWorkload(key).ForItem(port.HostString()))
		}

		if port.Wildcard && spec.Runtime == workload.RuntimeOCI {
			port.Wildcard = false
			text := fmt.Sprintf("%s: port %s is open over both IPv4 and IPv6, because an earlier version deployed it",
				schema.WorkloadName(key), port.HostString())
			hint := fmt.Sprintf("Write both 0.0.0.0:%s and [::]:%[1]s, and deploy. To close one IP version, then remove its line.", port)
			add(api.AlarmPortBothFamilies.Warning(text, hint).ForWorkload(key).ForItem(port.HostString()))
		}
	}
}
