package workloads

import (
	"slices"
)

// indexProject enters a workload in the index of projects, or removes it.
func (v *views) indexProject(view *workloadView, present bool) {
	project := view.spec.Project
	if project == "" {
		return
	}

	members := slices.DeleteFunc(v.projects[project], func(other *workloadView) bool { return other == view })
	if present {
		members = append(members, view)
		slices.SortFunc(members, compareKeys)
	}

	v.projects[project] = members
	if len(members) == 0 {
		delete(v.projects, project)
	}
}

// members returns the workloads of a workload's project, itself included, sorted by key. It returns nil outside a
// project. The slice must not be modified.
func (v *views) members(view *workloadView) []*workloadView {
	if view.spec == nil {
		return nil
	}
	return v.projects[view.spec.Project]
}
