package restore

import (
	"cmp"
	"math"
	"slices"

	"colloid.net/internal/workload"
)

// groupsOf returns plans in the order in which their projects start. Projects that share a volume form a group, and the group
// with the least data comes first. Projects from older backups come last, so that they take no route or port from the others.
func groupsOf(plans []*restorePlan) (groups [][]*restorePlan) {
	for _, p := range plans {
		shares := func(other *restorePlan) bool { return p.mountsVolumeOf(other) || other.mountsVolumeOf(p) }

		var joined []*restorePlan
		var apart [][]*restorePlan
		for _, group := range groups {
			if slices.ContainsFunc(group, shares) {
				joined = append(joined, group...)
			} else {
				apart = append(apart, group)
			}
		}
		groups = append(apart, append(joined, p))
	}

	rank := func(group []*restorePlan) (bytes uint64) {
		for _, p := range group {
			if p.IsOlder {
				return math.MaxUint64 // these keep their order, which is by age
			}
			for _, v := range p.Volumes {
				bytes += v.Source.Bytes
			}
		}
		return bytes
	}
	slices.SortStableFunc(groups, func(a, b []*restorePlan) int { return cmp.Compare(rank(a), rank(b)) })
	return groups
}

// mountsVolumeOf reports whether the project, in either outcome, uses a volume that another plan restores.
func (p *restorePlan) mountsVolumeOf(other *restorePlan) bool {
	for _, outcome := range []workload.RestorePhase{workload.RestoreDone, workload.RestoreUndone} {
		specs, _ := p.revisions(outcome) // a plan with an invalid definition starts nothing
		if slices.ContainsFunc(other.Volumes, func(v VolumeChange) bool { return firstUser(specs, v.Name) != "" }) {
			return true
		}
	}
	return false
}

func (p *restorePlan) readsBackup() bool {
	return slices.ContainsFunc(p.Volumes, func(v VolumeChange) bool { return v.Source.Backup != "" })
}

// downloadsFirst reports whether step 1 is still to come, and has to download a backup.
func (p *restorePlan) downloadsFirst() bool {
	return p.prepare != nil && slices.ContainsFunc(p.Volumes, func(v VolumeChange) bool { return v.Source.Backup != "" && !v.IsNew })
}
