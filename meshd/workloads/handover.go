package workloads

import (
	"fmt"
	"slices"

	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/placement"
)

// A replica with volumes can reserve only their owner, so no reservation prepares its move. Instead, the destination of
// the volumes has its host admit and fetch the revision while it copies the data, and reports the result under
// schema.RolloutFetched. If the replica moves for an update, that is the desired revision, with which it then starts.

// IsPrepared reports whether a cell has the images of all instances that a move of a replica's volumes would stop here.
func (o *Orchestrator) IsPrepared(key string, slot uint16, to wire.CellID) bool {
	view := o.views.workloads[key]
	if view == nil {
		return true
	}

	for _, member := range o.views.groups[view.group] {
		for cell, instance := range member.instancesOf(slot) {
			if cell == o.self && o.views.awaitsFetch(member, cell, instance, to) {
				return false
			}
		}
	}

	return true
}

// servesClients reports whether clients would suffer if an instance moved to a cell that refuses it or lacks its image.
func (v *views) servesClients(view *workloadView, instance *schema.EndpointInstance) bool {
	spec := v.specOf(view, instance.Digest)
	return instance.State == schema.EndpointReady && spec != nil && !spec.Job
}

func (v *views) awaitsFetch(view *workloadView, from wire.CellID, instance *schema.EndpointInstance, to wire.CellID) bool {
	success := schema.Assignment{Slot: instance.Slot, From: from, To: to, Since: instance.Since}
	canReport := v.named(view.name) == view // see publishFetched
	return canReport && v.servesClients(view, instance) && !slices.Contains(v.rollout(view).fetched[to], success)
}

// failsToFetch reports whether a cell cannot fetch an image for the present move of a group's volumes.
func (v *views) failsToFetch(group string, slot uint16, cell wire.CellID) bool {
	isFailure := func(a schema.Assignment) bool { return a.Slot == slot && a.To == 0 }
	return slices.ContainsFunc(v.groups[group], func(member *workloadView) bool {
		return slices.ContainsFunc(v.rollout(member).fetched[cell], isFailure)
	})
}

// prefetchForMoves fetches the images of the instances whose volumes are moving here, and returns the results.
func (ps *prefetches) prefetchForMoves(view *workloadView) []schema.Assignment {
	if !view.hasVolumes() || !ps.isCaughtUp() {
		return nil
	}

	// The move stops the instance. What was fetched for its update is still needed when the volumes arrive.
	for _, p := range view.prefetches {
		isDesired := p.id.Digest == view.digest && p.id.Slot < view.spec.Replicas
		if p.updates && isDesired && (ps.ownership.movingTo(view, p.id.Slot) == ps.self || !view.runs(p.id.Slot)) {
			p.needed = true
		}
	}

	var results []schema.Assignment
	for cell, instance := range view.instances() {
		if !ps.isExpected(view, cell, instance) {
			continue
		}

		p := ps.prefetchForMove(view, cell, instance)
		result := schema.Assignment{Slot: instance.Slot, From: cell, Since: instance.Since}
		if p.done != 0 {
			result.To = ps.self
		}
		if p.done != 0 || p.failing != 0 {
			results = append(results, result)
		}
	}

	return results
}

// overtakenReservations returns a result for each reservation that still waits for an image which this failover
// candidate has fetched. It shows the other cell that the image is not at fault.
func (ps *prefetches) overtakenReservations(view *workloadView) (results []schema.Assignment) {
	p := view.findPrefetch(view.plan.PrefetchSlot, view.digest)
	if p == nil || p.done == 0 {
		return nil
	}

	for cell, instance := range view.instances() {
		isFetching := instance.State == schema.EndpointReserved && instance.Replaces && !instance.Prepared
		if isFetching && instance.Digest == view.digest && ps.cells.get(cell).Live() {
			results = append(results, schema.Assignment{Slot: instance.Slot, From: cell, To: ps.self, Since: instance.Since})
		}
	}

	return results
}

// isFetchedElsewhere reports whether another cell has the image for which a local reservation waits.
func (v *views) isFetchedElsewhere(view *workloadView, reservation *schema.EndpointInstance) bool {
	for cell, results := range v.rollout(view).fetched {
		if slices.Contains(results, schema.Assignment{Slot: reservation.Slot, From: v.self, To: cell, Since: reservation.Since}) {
			return true
		}
	}
	return false
}

// publishFetched updates this cell's schema.RolloutFetched.
func (ps *prefetches) publishFetched(view *workloadView, results []schema.Assignment) {
	if view.spec == nil || !ps.isCaughtUp() {
		return
	}

	results = results[:min(len(results), schema.AssignmentsMax)]
	published := ps.views.rollout(view).fetched[ps.self]
	isNew := func(a schema.Assignment) bool { return !slices.Contains(published, a) }
	if len(results) == len(published) && !slices.ContainsFunc(results, isNew) {
		return
	}

	if ps.views.named(view.name) != view {
		return // workloads whose names clash share the key, and must not take turns in writing it
	}

	var value []byte
	if len(results) > 0 {
		value = schema.AppendAssignments(nil, results)
	}
	ps.host.Publish(schema.RolloutKey(view.name, schema.RolloutFetched+hex64(uint64(ps.self))), value)
}

// isExpected reports whether an instance on another cell may be about to move here with its volumes.
func (ps *prefetches) isExpected(view *workloadView, on wire.CellID, instance *schema.EndpointInstance) bool {
	if on == ps.self || !ps.cells.get(on).Live() || !ps.views.servesClients(view, instance) {
		return false
	}

	// After a failure the move turns to another cell. This one keeps trying, in case that fails too.
	destination := ps.ownership.volumes.Destination(view.key, instance.Slot)
	return destination == ps.self || (destination != 0 && ps.views.failsToFetch(view.group, instance.Slot, ps.self))
}

// prefetchForMove fetches the revision with which an instance's replica would go on here.
func (ps *prefetches) prefetchForMove(view *workloadView, from wire.CellID, instance *schema.EndpointInstance) *prefetch {
	updates := ps.tenancy.movesForUpdate(view, instance.Slot, from)
	r, isKnown := view.revision(ps.views.rollout(view), instance.Digest)
	suits := isKnown && placement.Refusal(&ps.cells.get(ps.self).Cell, r.spec) == placement.Nothing
	if updates || !suits || ps.denials.hasRefused(view, ps.self, r.digest) {
		r = revision{view.spec, view.raw, view.digest}
	}

	p := ps.need(view, instance.Slot, r.digest, forMove)
	p.updates = updates
	switch {
	case ps.denials.hasRefused(view, ps.self, r.digest):
		// The owner turns to another cell once it has heard of that.
	case ps.secrets.available(view.key, r.spec):
		ps.request(view, p)
	default:
		ps.views.bodiless.set(view, true)
	}

	return p
}

// runs reports whether a replica has a running instance on any cell.
func (v *workloadView) runs(slot uint16) bool {
	for _, instance := range v.instancesOf(slot) {
		if instance.IsRunning() {
			return true
		}
	}
	return false
}

// hasMovedForUpdate implements decide.Workload.MovedForUpdate.
func (v *workloadView) hasMovedForUpdate(slot uint16) bool {
	p := v.findPrefetch(slot, v.digest)
	return p != nil && p.updates && p.failing == 0
}

// moveNotes explains which replicas of a workload wait for an image before they move.
func (r *reporter) moveNotes(view *workloadView) (notes []string) {
	if !view.hasVolumes() {
		return nil
	}

	for cell, instance := range view.instances() {
		to := r.ownership.volumes.Destination(view.key, instance.Slot)
		if to == 0 || to == cell || !r.cells.get(cell).Live() || !r.views.awaitsFetch(view, cell, instance, to) {
			continue
		}

		note := fmt.Sprintf("replica %d moves once cell %s has fetched its image", instance.Slot, to)
		if !placement.Fetches(view.spec) {
			note = fmt.Sprintf("replica %d moves once cell %s has admitted it", instance.Slot, to)
		}
		if r.views.failsToFetch(view.group, instance.Slot, to) {
			note += "; a fetch has failed there, and that cell's log has the cause"
		}
		notes = append(notes, note)
	}

	return notes
}
