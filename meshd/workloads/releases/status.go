package releases

import (
	"cmp"
	"fmt"
	"slices"

	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/store/schema"
)

func (c *Controller) statusPage(status *api.Status, after string) {
	for i, w := range status.Workloads {
		if list := c.projects[cmp.Or(w.Project, schema.WorkloadName(w.Key))]; len(list) > 0 {
			status.Workloads[i].Release = list[0].Number
		}
	}

	c.lowerAlarms(status)
	c.raiseRefusals(status)
	c.describeUpdates(status, after == "")
}

// lowerAlarms replaces the critical alarm of a failed job by a warning once its project has been rolled back. The
// operator has then dealt with the failure, and nothing waits for the job.
func (c *Controller) lowerAlarms(status *api.Status) {
	for i := range status.Alarms {
		alarm := &status.Alarms[i]
		if alarm.Code != api.AlarmWorkloadFailed {
			continue
		}

		at := slices.IndexFunc(status.Workloads, func(w api.WorkloadStatus) bool { return w.Key == alarm.Workload })
		if at < 0 || !c.isAbandoned(&status.Workloads[at]) {
			continue
		}

		alarm.Item = "rolled-back" // gives it another ID, so that webhooks see the critical alarm clear
		alarm.Severity = api.Warning
		alarm.Text += "; the release was rolled back, but this job may have done part of its work"
		alarm.Hint = "Apply a version that works, or delete the job with `" +
			cmdline.Format("colloid delete %s", schema.WorkloadName(alarm.Workload)) + "`."
	}
}

// isAbandoned reports whether a rollback has skipped a job, and no later release has run it.
func (c *Controller) isAbandoned(job *api.WorkloadStatus) bool {
	skipsJob := func(revision api.Revision) bool {
		if revision.Key != job.Key || !revision.Skipped {
			return false
		}

		spec, err := workload.Decode(revision.Spec)
		return err == nil && spec.Schedule == "" && fmt.Sprintf("%016x", spec.InstanceDigest()) == job.Digest
	}

	for _, r := range c.projects[job.Project] {
		described, _ := c.open(r) // has no revisions until its body has arrived
		if !slices.ContainsFunc(described.Revisions, skipsJob) {
			return false
		}
		if described.RollbackTo != 0 {
			return true
		}
	}

	return false
}
