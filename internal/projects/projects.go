// Package projects sums up a cluster's status by project, so that the CLI and the console show the same.
package projects

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// States that a project can have besides those of its workloads.
const (
	Stopped   api.WorkloadState = "stopped"
	Restoring api.WorkloadState = "restoring"
	Degraded  api.WorkloadState = "degraded" // its services work, but a volume is not in order or an alarm is critical
)

// Project is the summary of the workloads that name one project.
type Project struct {
	Name string `json:"name"`
	// State is the most urgent state of its services. Service names the one that has it, unless all do or the state is ok.
	State   api.WorkloadState `json:"state"`
	Service string            `json:"service,omitempty"`
	// Cells has the IDs of the cells on which it runs, sorted.
	Cells []string `json:"cells,omitempty"`
	// Release is the number of its latest release, or 0.
	Release uint32 `json:"release,omitempty"`
	// Backup is the oldest of its volumes' latest backups. It is zero if a volume has none. Host directories do not count.
	Backup time.Time `json:"backup,omitzero"`

	Workloads []api.WorkloadStatus `json:"-"`
	Volumes   []api.VolumeStatus   `json:"-"`
}

// List returns the projects in order of name. It leaves out the workloads that belong to none.
func List(status *api.Status) []Project {
	members := map[string][]api.WorkloadStatus{}
	for _, w := range status.Workloads {
		if w.Project != "" {
			members[w.Project] = append(members[w.Project], w)
		}
	}

	volumes := map[string][]api.VolumeStatus{}
	for _, v := range status.Volumes {
		group, _ := workload.SplitVolumeGroup(v.Name)
		volumes[group] = append(volumes[group], v)
	}

	var list []Project
	for _, name := range slices.Sorted(maps.Keys(members)) {
		p := Project{Name: name, Workloads: members[name]}
		groups := map[string]bool{"": true}
		for _, w := range p.Workloads {
			p.Release = max(p.Release, w.Release)
			if !groups[w.VolumeGroup] {
				groups[w.VolumeGroup] = true
				p.Volumes = append(p.Volumes, volumes[w.VolumeGroup]...)
			}
		}

		p.State, p.Service = p.state(status.Alarms)
		p.Cells = p.cells()
		p.Backup = p.backup()
		list = append(list, p)
	}

	return list
}

// calmStates lists the states that are no fault, calmest first. Any other state is more urgent. Waiting comes early, because
// the service that is waited for says more. An updating service still serves, whereas a starting one lacks an instance.
var calmStates = []api.WorkloadState{
	api.WorkloadEnded, api.WorkloadScheduled, api.WorkloadOK, Stopped,
	api.WorkloadWaiting, api.WorkloadUpdating, api.WorkloadStarting, Restoring,
}

func urgency(state api.WorkloadState) int {
	if i := slices.Index(calmStates, state); i >= 0 {
		return i
	}
	if state == api.WorkloadRouteFailed {
		return len(calmStates) // often the symptom of another service's fault
	}
	return len(calmStates) + 1
}

func stateOf(w api.WorkloadStatus) api.WorkloadState {
	state, _ := w.ShownState()
	isQuiet := state == api.WorkloadOK || state == api.WorkloadScheduled
	isEmpty := state == api.WorkloadOK && w.Replicas == 0

	switch {
	case w.Restoring:
		return Restoring
	case isQuiet && w.Stopped:
		return Stopped
	case isEmpty && strings.HasPrefix(w.Key, "job."):
		return api.WorkloadEnded // a restore leaves a migration like this
	case isEmpty:
		return Stopped
	}

	return state
}

func (p *Project) state(alarms []api.Alarm) (state api.WorkloadState, service string) {
	worst := slices.MaxFunc(p.Workloads, func(a, b api.WorkloadStatus) int {
		return cmp.Compare(urgency(stateOf(a)), urgency(stateOf(b)))
	})
	state = stateOf(worst)

	if urgency(state) <= urgency(api.WorkloadOK) {
		if p.isDegraded(alarms) {
			return Degraded, ""
		}
		return state, ""
	}

	differs := func(w api.WorkloadStatus) bool { return stateOf(w) != state && stateOf(w) != api.WorkloadEnded }
	if !slices.ContainsFunc(p.Workloads, differs) {
		return state, ""
	}

	_, name, _ := strings.Cut(worst.Key, ".")
	return state, strings.TrimPrefix(name, p.Name+"-")
}

func (p *Project) isDegraded(alarms []api.Alarm) bool {
	sound := []api.VolumeState{api.VolumeOK, api.VolumeStopped, api.VolumeUnused, api.VolumeMoving}
	for _, v := range p.Volumes {
		if !slices.Contains(sound, v.State) {
			return true
		}
	}

	for _, alarm := range alarms {
		isConcerned := func(w api.WorkloadStatus) bool { return alarm.Concerns(w.Key) }
		if alarm.Severity == api.Critical && slices.ContainsFunc(p.Workloads, isConcerned) {
			return true
		}
	}

	return false
}

func (p *Project) cells() []string {
	cells := map[string]bool{}
	for _, w := range p.Workloads {
		for _, i := range w.Instances {
			hasExited := i.State == api.InstanceEnded || i.State == api.InstanceFailed
			if !hasExited && i.State != api.InstanceUnreachable {
				cells[i.Cell] = true
			}
		}
	}

	return slices.Sorted(maps.Keys(cells))
}

func (p *Project) backup() time.Time {
	var times []time.Time
	for _, v := range p.Volumes {
		times = append(times, v.LastBackup)
	}

	if len(times) == 0 {
		return time.Time{}
	}
	return slices.MinFunc(times, time.Time.Compare)
}
