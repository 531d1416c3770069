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

// IsPrepared reports whether a cell has the images of all instances that a move of a replica's volumes would stop here. If
// the move is for a service that cannot run here, that host must also have admitted this service.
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

		if missing := o.tenancy.missingInstance(member, slot, o.self); missing != nil && o.views.lacksFetch(member, o.self, missing, to) {
			return false
		}
	}

	return true
}

// CanStop reports whether runnerd takes commands, or else no user of a replica's volumes runs here.
func (o *Orchestrator) CanStop(key string, slot uint16) bool {
	view := o.views.workloads[key]
	if view == nil || o.cells.mode.acts {
		return true
	}

	for _, member := range o.views.groups[view.group] {
		for cell, instance := range member.instancesOf(slot) {
			if cell == o.self && instance.IsRunning() {
				return false
			}
		}
	}
	return true
}

// missingInstance returns a stand-in for the instance of a service that the owner of its volumes cannot run, while another
// user of those volumes serves there. Otherwise it returns nil. A move would stop the service that works, which is worth
// it only if the destination can run both. A host forgets its refusals in order to try again, so their absence proves nothing.
func (ty *tenancy) missingInstance(view *workloadView, slot uint16, owner wire.CellID) *schema.EndpointInstance {
	cell := &ty.cells.get(owner).Cell
	if view.spec.Job || cell.Emptying() || ty.serves(view, slot, owner) {
		return nil
	}

	tenants := ty.tenants(view, slot, currentRevisions)
	own := slices.IndexFunc(tenants, func(t tenant) bool { return t.view == view })
	serves := func(t tenant) bool { return !t.spec.Job && ty.serves(t.view, slot, owner) }
	if own < 0 || !slices.ContainsFunc(tenants, serves) || ty.canHost(cell, slot, tenants[own:own+1]) {
		return nil
	}

	return &schema.EndpointInstance{Slot: slot, Digest: tenants[own].digest}
}

// servesClients reports whether clients would suffer if an instance moved to a cell that refuses it or lacks its image.
func (v *views) servesClients(view *workloadView, instance *schema.EndpointInstance) bool {
	spec := v.specOf(view, instance.Digest)
	return instance.State == schema.EndpointReady && spec != nil && !spec.Job
}

func (v *views) awaitsFetch(view *workloadView, from wire.CellID, instance *schema.EndpointInstance, to wire.CellID) bool {
	return v.servesClients(view, instance) && v.lacksFetch(view, from, instance, to)
}

// lacksFetch reports whether a cell has yet to report that it has admitted and fetched the revision of an instance.
func (v *views) lacksFetch(view *workloadView, from wire.CellID, instance *schema.EndpointInstance, to wire.CellID) bool {
	success := schema.Assignment{Slot: instance.Slot, From: from, To: to, Since: instance.Since}
	canReport := v.named(view.name) == view // see publishFetched
	return canReport && !slices.Contains(v.rollout(view).fetched[to], success)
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
	prepare := func(cell wire.CellID, instance *schema.EndpointInstance) {
		p := ps.prefetchForMove(view, cell, instance)
		result := schema.Assignment{Slot: instance.Slot, From: cell, Since: instance.Since}
		if p.done != 0 {
			result.To = ps.self
		}
		if p.done != 0 || p.failing != 0 {
			results = append(results, result)
		}
	}

	for cell, instance := range view.instances() {
		if ps.views.servesClients(view, instance) && ps.isExpected(view, cell, instance.Slot) {
			prepare(cell, instance)
		}
	}
	if len(ps.views.groups[view.group]) == 1 {
		return results
	}

	for slot := range view.volumeDemand().Replicas {
		owner := ps.ownership.dataCell(view, slot)
		if owner == 0 || !ps.isExpected(view, owner, slot) {
			continue
		}
		if missing := ps.tenancy.missingInstance(view, slot, owner); missing != nil {
			prepare(owner, missing)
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

// isExpected reports whether a replica on another cell may be about to move here with its volumes.
func (ps *prefetches) isExpected(view *workloadView, on wire.CellID, slot uint16) bool {
	if on == ps.self || !ps.cells.get(on).Live() {
		return false
	}

	// After a failure the move turns to another cell. This one keeps trying, in case that fails too.
	destination := ps.ownership.volumes.Destination(view.key, slot)
	return destination == ps.self || (destination != 0 && ps.views.failsToFetch(view.group, slot, ps.self))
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
		ps.views.bodiless.add(view)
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

		note := fmt.Sprintf("replica %d moves once %s has fetched its image", instance.Slot, to)
		if !placement.Fetches(view.spec) {
			note = fmt.Sprintf("replica %d moves once %s has admitted it", instance.Slot, to)
		}
		if r.views.failsToFetch(view.group, instance.Slot, to) {
			note += "; a fetch has failed there, and that host's log has the cause"
		}
		notes = append(notes, note)
	}

	return notes
}
