package plan

import (
	"strings"

	"colloid.net/internal/workload"
)

// settleEdition marks a new Compose service with the current edition. A service of an earlier one keeps its container, if the only
// changes are lines that were ignored when it was deployed: nothing tells whether its file has had them all along.
// During an upgrade the driver journald stays ignored even in a new container, because an older host could not run the service otherwise.
func (p *planner) settleEdition(st *Step) {
	old := p.replaced(st).latest()
	switch {
	case st.Origin != FromCompose:
		return
	case old == nil:
		st.Spec.Edition = workload.CurrentEdition
		return
	case old.Edition >= workload.CurrentEdition:
		return
	}

	kept := *st.Spec
	var ignored []string
	if old.Edition < workload.EditionLimits && old.RestartLimit == 0 && kept.RestartLimit > 0 {
		kept.RestartLimit = 0
		ignored = append(ignored, "a limit of restarts")
	}
	if old.Edition < workload.EditionLimits && !old.DiscardsOutput && kept.DiscardsOutput {
		kept.DiscardsOutput = false
		ignored = append(ignored, "the log driver none")
	}
	if old.Edition < workload.EditionJournal && old.Journal == (workload.Journal{}) && kept.Journal != old.Journal {
		kept.Journal = old.Journal
		ignored = append(ignored, "the log driver journald")
	}

	switch {
	case ignored == nil:
	case kept.Journal != st.Spec.Journal && p.view.isUpgrading():
		st.Spec = &kept
		p.note(CodeDefinition, st, nil, st.Name()+" is from an earlier version of Colloid, which ignored "+strings.Join(ignored, " and ")+"\n"+
			"  To apply that, finish the upgrade with `colloid cells upgrade`, and then run `colloid up -d --force-recreate SERVICE`.")
	case kept.LayerDigest() == old.LayerDigest():
		st.Spec = &kept
		p.note(CodeDefinition, st, nil, st.Name()+" keeps its container from an earlier version of Colloid, which ignored "+
			strings.Join(ignored, " and ")+"\n"+
			"  That takes effect with the next change of the service, or with `colloid up -d --force-recreate SERVICE`.")
	}
}
