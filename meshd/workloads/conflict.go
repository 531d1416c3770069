package workloads

import (
	"maps"
	"slices"
	"strings"

	"colloid.net/internal/workload"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/runstate"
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

// revision finds a stored spec by instance digest, among the siblings of a conflict or else under the rollout keys.
// Specs that differ in scale can share a digest. Of such siblings it returns the one with the most replicas.
func (v *workloadView) revision(rollout *rolloutView, digest uint64) (found revision, ok bool) {
	matches := func(r revision) bool { return r.digest == digest && workload.CheckKey(v.key, r.spec) == nil }
	for _, r := range v.siblings {
		if matches(r) && (!ok || r.spec.Replicas > found.spec.Replicas) {
			found = r
			ok = true
		}
	}

	if ok {
		return found, true
	}

	// The fields are sorted so that all cells find the same spec, the last good one if it matches.
	for _, field := range slices.Sorted(maps.Keys(rollout.revisions)) {
		// Any member can write the rollout keys, so the spec needs the operator's signature, if those are required.
		if r := rollout.revisions[field]; matches(r) && v.signed.Permits(v.key, r.raw) {
			return r, true
		}
	}

	return revision{}, false
}

// specOf returns the spec of a revision, or nil if it is unknown.
func (v *views) specOf(view *workloadView, digest uint64) *workload.Spec {
	if digest == view.digest {
		return view.spec
	}

	r, known := view.revision(v.rollout(view), digest)
	// After a rollback, instances of the spec that the operator applied may still run. No rollout key holds that spec.
	if !known && digest == view.wantedDigest {
		return view.wanted
	}

	return r.spec
}

// resolveConflict selects the spec that stands for a workload in conflict, and returns the number of replicas to
// maintain. Each replica keeps its own revision, so the spec matters only for status, routing and volumes.
func (sp *specs) resolveConflict(view *workloadView) (replicas int) {
	chosen := view.siblings[0]
	chosenHasRecord := false
	for cell, instance := range view.instances() {
		r, known := view.revision(sp.views.rollout(view), instance.Digest)
		present := sp.cells.get(cell).Live() && instance.State != schema.EndpointStopped
		desired := known && instance.Slot < r.spec.Replicas

		// A replica is kept if it has an instance, or if the revision that it last ran still includes it.
		if present || desired {
			replicas = max(replicas, int(instance.Slot)+1)
		}

		// A revision with records is preferred, and of those the one with the most volumes, so that they keep an owner.
		if known && (!chosenHasRecord || len(r.spec.Volumes) > len(chosen.spec.Volumes)) {
			chosen = r
			chosenHasRecord = true
		}
	}

	if chosen.digest != view.digest || view.spec == nil {
		sp.setSpec(view, chosen)
	}

	return replicas
}

// sweep deletes a workload's retained specs that no record names, and the keys of moves and restores that have ended.
func (h *history) sweep(view *workloadView) {
	rollout := h.views.rollout(view)
	for _, field := range slices.Sorted(maps.Keys(rollout.revisions)) {
		if strings.HasPrefix(field, schema.RolloutLive) && !h.archive.names(view, rollout.revisions[field].digest) {
			h.host.Publish(schema.RolloutKey(view.name, field), nil)
		}
	}

	h.expireCrashMarks(view)
	h.expireSuperseded(view)
	if len(rollout.moves) > 0 && !h.isMoving(view) {
		h.host.Publish(schema.RolloutKey(view.name, schema.RolloutMoves), nil)
	}
	if _, isAttended := rollout.fields[schema.RolloutAttended]; isAttended && view.restoring == nil {
		h.host.Publish(schema.RolloutKey(view.name, schema.RolloutAttended), nil)
	}
}

// sweepOrphans deletes the results, retained specs, moves and own denials that arrived after their workload was deleted.
// The owners of volumes outlive a workload, and withdrawAll deletes the other rollout keys when the name is used again.
func (o *Orchestrator) sweepOrphans() {
	var orphans []string
	for name, rollout := range o.views.rollouts {
		if o.views.anyNamed(name) {
			continue
		}

		for field := range rollout.fields {
			isResult := strings.HasPrefix(field, schema.RolloutDone) || field == schema.RolloutBorn
			// An incomplete store may only lack the spec so far, and a job whose result was deleted would run again.
			if isResult && !o.host.Self().Authoritative {
				continue
			}
			isSpec := strings.HasPrefix(field, schema.RolloutLive) || field == schema.RolloutSuperseded
			isRequest := field == schema.RolloutMoves || field == schema.RolloutAttended
			if isResult || isSpec || isRequest {
				orphans = append(orphans, schema.RolloutKey(name, field))
			}
		}
	}

	for name := range o.views.denials {
		if !o.views.anyNamed(name) && o.denials.ownDenial(name) != nil {
			orphans = append(orphans, schema.DenyKey(o.self, name))
		}
	}

	slices.Sort(orphans)
	for _, key := range orphans {
		o.host.Publish(key, nil)
	}
}

// retain keeps the spec of a local instance replicated after it has dropped out of the history.
func (h *history) retain(view *workloadView, actual *runstate.Actual) {
	digest := actual.ID.Digest
	// Only a restore needs the spec, and a job goes straight to the desired revision.
	if view.spec == nil || view.spec.Job {
		return
	}

	isStored := digest == view.digest || digest == view.wantedDigest
	if isStored || len(actual.Spec) > wire.LargeValueMax || !view.signed.Permits(view.key, actual.Spec) {
		return
	}
	if _, known := view.revision(h.views.rollout(view), digest); !known {
		h.host.Publish(schema.RolloutKey(schema.WorkloadName(view.key), schema.RolloutLive+hex64(digest)), actual.Spec)
	}
}
