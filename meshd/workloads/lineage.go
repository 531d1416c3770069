package workloads

import (
	"bytes"
	"slices"

	"colloid.net/internal/workload"
	"colloid.net/meshd/store/schema"
)

// Lineage returns the specs whose routes have applied to the instances of a revision, oldest first: the latest spec of that
// revision, and all that have been applied since. It returns nil if the revision is unknown.
//
// The earlier specs come from the history, which no operator signs. They are fit only to restrict access.
func (o *Orchestrator) Lineage(name string, digest uint64) (specs []*workload.Spec) {
	key, _ := o.Named(name)
	view := o.views.workloads[key]
	if view == nil {
		return nil
	}
	if digest == view.digest && !view.held && !view.frozen {
		return []*workload.Spec{view.spec}
	}

	revisions := o.history.since(view, digest)
	if view.conflicted() {
		revisions = append(revisions, view.siblings...)
	} else {
		revisions = append(revisions, revision{view.wanted, view.wantedRaw, view.wantedDigest})
	}

	first := slices.IndexFunc(revisions, func(r revision) bool { return r.digest == digest })
	switch {
	case first < 0 && digest != view.digest:
		return nil
	case first < 0:
		specs = append(specs, view.spec)
	default:
		// The siblings of a conflict have no order, so those that are listed earlier count too.
		specs = append(specs, revisions[first].spec)
		revisions = revisions[min(first+1, len(revisions)-len(view.siblings)):]
	}

	for _, r := range revisions {
		specs = append(specs, r.spec)
	}
	return specs
}

// since returns the previous specs of a workload, oldest first. It leaves out those before the latest one of a revision.
func (h *history) since(view *workloadView, digest uint64) (revisions []revision) {
	stored := h.views.rollout(view).revisions
	var listed []revision
	for _, id := range slices.Backward(h.revisionsOf(view.name)) {
		r, hasArrived := stored[schema.RevisionField(id)]
		if !hasArrived {
			continue
		}

		if r.digest == digest {
			revisions = nil
		}
		revisions, listed = append(revisions, r), append(listed, r)
	}

	// The history is written after the spec that extends it, and is deleted with its workload. It may therefore lack the last
	// good spec, or the one that this cell has seen replaced. Their place in it is unknown, so they supersede no other.
	isMissing := func(r revision) bool {
		return r.spec != nil && !slices.ContainsFunc(listed, func(other revision) bool { return bytes.Equal(r.raw, other.raw) })
	}
	if good := stored[schema.RolloutGood]; good.digest == digest && isMissing(good) {
		revisions = slices.Insert(revisions, 0, good)
	}
	if isMissing(view.replaced) {
		revisions = append(revisions, view.replaced)
	}

	return revisions
}

// prune shortens a list of previous specs, newest first, to schema.RevisionsMax. It drops the oldest ones, but prefers to keep
// the latest routes of each revision that still has instances.
func (h *history) prune(key string, past []uint64) (kept []uint64) {
	isNeeded, isSeen := map[uint64]bool{past[0]: true}, map[uint64]bool{}
	if view := h.views.workloads[key]; view != nil {
		for _, id := range past {
			r, exists := h.views.rollout(view).revisions[schema.RevisionField(id)]
			if exists && !isSeen[r.digest] && len(r.spec.Ingress) > 0 && h.archive.names(view, r.digest) {
				isNeeded[id] = true
			}
			isSeen[r.digest] = true
		}
	}

	kept = slices.Clone(past)
	for i := len(kept) - 1; i >= 0 && len(kept) > schema.RevisionsMax; i-- {
		if !isNeeded[kept[i]] {
			kept = slices.Delete(kept, i, i+1)
		}
	}
	return kept[:min(len(kept), schema.RevisionsMax)]
}
