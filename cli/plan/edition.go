package plan

import (
	"strings"

	"colloid.net/internal/workload"
)

// settleEdition marks a new Compose service with the current edition. A service of an earlier one keeps its container, if the only
// changes are lines that were ignored when it was deployed: nothing tells whether its file has had them all along.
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

	keepsContainer := kept.LayerDigest() == old.LayerDigest()
	if keepsContainer && kept.Digest() != st.Spec.Digest() {
		st.Spec = &kept
		p.note(CodeDefinition, st, nil, st.Name()+" keeps its container from an earlier version of Colloid, which ignored a limit of restarts "+
			"and the log driver none\n  They take effect with the next change of the service, or with `colloid up -d --force-recreate SERVICE`.")
	}
}
