package plan

import (
	"fmt"
	"maps"
	"slices"

	"colloid.net/cli/accept"
	"colloid.net/internal/workload"
)

// recordSpellings stores how a Compose service spells the names of its volumes and networks. A service that an earlier version has
// deployed gets that record only with its next real change. During an upgrade no service gets it, because an older host could not
// read it.
func (p *planner) recordSpellings(st *Step) {
	if st.Origin != FromCompose {
		return
	}

	old := p.replaced(st).latest()
	hasRecord := old != nil && len(old.Spellings) > 0
	isUnchanged := old != nil && workload.SameDefinition(old, st.Spec)
	if hasRecord || (!isUnchanged && !p.view.isUpgrading()) {
		st.Spec.Spellings = slices.Clone(st.Spellings)
	}
}

// checkSpellings refuses a project's first use of a volume or a network that another project spells differently. Under Docker,
// each project would have its own.
func checkSpellings(j *judge, st *Step) (refusals []accept.Refusal) {
	for _, own := range st.Spellings {
		project, written := j.otherSpelling(st.Spec.Project, own)
		if project == "" {
			continue
		}

		refusals = append(refusals, accept.Refusal{
			Kind: accept.SameName, Object: own.Name,
			Cause: fmt.Sprintf("the %s %q would be the %[1]s %[3]q of project %s, because the cluster calls both %s",
				own.Kind(), own.Written, written, project, own.Name),
			Remedy: fmt.Sprintf("For a separate %s, give it a `name:` with other letters or digits.", own.Kind()),
		})
	}
	return refusals
}

// otherSpelling returns a project that has recorded a name in another way, and that spelling. It returns none if the own project
// already uses the name, or if any project writes it in the same way.
func (j *judge) otherSpelling(ownProject string, own workload.Spelling) (project, written string) {
	for _, key := range slices.Sorted(maps.Keys(j.before)) {
		spec := j.before[key]
		isUser := slices.Contains(spec.Networks, own.Name)
		if !own.IsNetwork {
			isUser = hasVolume(spec, own.Name)
		}
		if !isUser {
			continue
		}
		if spec.Project == ownProject || slices.Contains(spec.Spellings, own) {
			return "", ""
		}

		for _, other := range spec.Spellings {
			if other.IsNetwork == own.IsNetwork && other.Name == own.Name {
				project, written = spec.Project, other.Written
			}
		}
	}
	return project, written
}
