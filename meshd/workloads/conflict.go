package workloads

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/reconcile"
	"colloid.net/workload"
)

// revision is a decoded spec.
type revision struct {
	spec   *workload.Spec
	raw    []byte
	digest uint64 // workload.InstanceDigest
}

func decodeRevision(raw []byte) (revision, bool) {
	spec, err := workload.Decode(raw)
	if err != nil {
		return revision{}, false
	}
	return revision{spec, slices.Clone(raw), spec.InstanceDigest()}, true
}

// revision finds a stored spec by instance digest. Of matching siblings it returns the one with the most replicas.
func (v *workloadView) revision(rollout *rolloutView, digest uint64) (found revision, ok bool) {
	for _, r := range v.siblings {
		if r.digest == digest && workload.CheckKey(v.key, r.spec) == nil && (!ok || r.spec.Replicas > found.spec.Replicas) {
			found, ok = r, true
		}
	}
	for _, field := range slices.Sorted(maps.Keys(rollout.revisions)) { // "good" sorts first
		if r := rollout.revisions[field]; !ok && r.digest == digest && workload.CheckKey(v.key, r.spec) == nil &&
			v.signed.Permits(v.key, r.raw) {
			return r, true
		}
	}
	return found, ok
}

// restoreRevision selects the spec with which a workload in conflict replaces lost replicas, and returns the replica
// count to maintain. The spec is the one last published for a lost replica, or the lowest digest in a tie.
func (v *workloadView) restoreRevision(rollout *rolloutView) (replicas int) {
	chosen, best := v.siblings[0], (*occupant)(nil)
	live, limit, slots := 0, 0, 0
	for i := range v.occupants {
		c := &v.occupants[i]
		r, known := v.revision(rollout, c.Digest)
		if c.live {
			live++
		}
		if c.live || known && c.Slot < r.spec.Replicas {
			slots = max(slots, int(c.Slot)+1)
		}
		if !known {
			continue
		}
		if limit = max(limit, int(r.spec.Replicas)); best == nil || v.compareLost(c, best, r.spec.Stateful) < 0 {
			chosen, best = r, c
		}
	}
	v.spec, v.raw, v.digest = chosen.spec, chosen.raw, chosen.digest
	if v.spec.Stateful {
		return slots
	}
	return max(live, min(limit, len(v.occupants)))
}

// compareLost orders occupants by how urgently their revision is needed.
func (v *workloadView) compareLost(a, b *occupant, stateful bool) int {
	need := func(c *occupant) int {
		switch {
		case c.live && c.State == schema.EndpointPending:
			return 0
		case c.live || stateful && slices.ContainsFunc(v.occupants, func(o occupant) bool { return o.live && o.Slot == c.Slot }):
			return 2
		}
		return 1
	}
	return cmp.Or(cmp.Compare(need(a), need(b)), cmp.Compare(b.since, a.since), cmp.Compare(a.Digest, b.Digest))
}

// mayRestore reports whether the selected revision has run in the slot, so that starting it changes nothing.
func (v *workloadView) mayRestore(slot uint16) bool {
	return v.spec != nil && slices.ContainsFunc(v.occupants, func(c occupant) bool {
		return c.Digest == v.digest && (c.Slot == slot || !v.spec.Stateful)
	})
}

// retain keeps the spec of a local instance replicated after it has dropped out of the history.
func (h *history) retain(view *workloadView, actual *reconcile.Actual) {
	digest := actual.ID.Digest
	if digest == view.digest || digest == view.wantedDigest || view.spec.Job || len(actual.Spec) > wire.ValueMax ||
		!view.signed.Permits(view.key, actual.Spec) {
		return
	}
	if _, known := view.revision(h.o.views.rollout(view), digest); !known {
		h.o.host.Publish(schema.RolloutKey(schema.WorkloadName(view.key), schema.RolloutLive+hex64(digest)), actual.Spec)
	}
}

// sweep deletes retained specs that no instance names, finished moves, and this cell's obsolete completions.
func (h *history) sweep() {
	for _, name := range slices.Sorted(maps.Keys(h.o.views.rollouts)) {
		rollout, view := h.o.views.rollouts[name], cmp.Or(h.o.views.named(name), &workloadView{})
		remove := func(field string) { h.o.host.Publish(schema.RolloutKey(name, field), nil) }
		for _, field := range slices.Sorted(maps.Keys(rollout.revisions)) {
			named := func(c occupant) bool { return c.Digest == rollout.revisions[field].digest }
			if strings.HasPrefix(field, schema.RolloutLive) && !slices.ContainsFunc(view.occupants, named) {
				remove(field)
			}
		}
		moving := func(c occupant) bool { return h.o.scheduler.isMoving(view, &c) }
		if len(rollout.moves) > 0 && !slices.ContainsFunc(view.occupants, moving) {
			remove(schema.RolloutMoves)
		}
		if done := rollout.done[h.o.self]; done != nil && !view.frozen && done.Instances[0].Digest != view.digest {
			remove(schema.RolloutDone + h.o.self.String())
		}
	}
}
