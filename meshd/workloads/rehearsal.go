package workloads

import (
	"slices"
	"strings"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// ExemptRehearsals drops the alarms about the copies of `colloid update` from a page of the status, and marks their volumes. Such a
// copy is meant to fail, and the command reports that itself.
func (o *Orchestrator) ExemptRehearsals(status *api.Status) {
	for i, v := range status.Volumes {
		status.Volumes[i].IsRehearsal = o.isVolumeOfRehearsal(v.Name)
	}

	status.Alarms = slices.DeleteFunc(status.Alarms, func(alarm api.Alarm) bool {
		view := o.views.workloads[alarm.Workload]
		return (view != nil && view.isRehearsal()) || o.isVolumeOfRehearsal(alarm.Volume)
	})
}

func (v *workloadView) isRehearsal() bool { return v.wanted != nil && v.wanted.IsRehearsal }

// isVolumeOfRehearsal reports whether a volume has users, and all of them belong to a rehearsal.
func (o *Orchestrator) isVolumeOfRehearsal(name string) (isUsed bool) {
	if !strings.Contains(name, workload.RehearsalOf("")) {
		return false
	}

	for key, view := range o.views.workloads {
		if view.wanted == nil || !view.wanted.IsVolumeGroup(key, name) {
			continue
		}
		if !view.isRehearsal() {
			return false
		}
		isUsed = true
	}
	return isUsed
}
