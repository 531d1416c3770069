package workloads

import (
	"cmp"
	"slices"

	"colloid.net/internal/workload"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/decide"
	"colloid.net/meshd/workloads/placement"
)

// tenancy works out which cells can host the workloads that share a replica's volumes.
type tenancy struct {
	*localCell
	views      *views
	cells      *cells
	denials    *denials
	ownership  *ownership
	rebalancer *rebalancer
}

// Candidates returns the cells that could restore a replica and the rest of its group, best first. Cells that accept no
// new work are left out.
func (o *Orchestrator) Candidates(key string, slot uint16) []wire.CellID {
	if view := o.views.workloads[key]; view != nil && o.tenancy.awaitsFirstCell(view) {
		return nil
	}
	return o.tenancy.hostsFor(key, slot)
}

func (ty *tenancy) hostsFor(key string, slot uint16) []wire.CellID {
	view := ty.views.workloads[key]
	if view == nil || view.group == "" {
		return nil
	}
	if cells := ty.candidates(view, slot, ty.tenants(view, slot, currentRevisions)); len(cells) > 0 {
		return cells
	}

	// A current revision that fits nowhere counts as failing, so the replica would be updated.
	cells := ty.candidates(view, slot, ty.tenants(view, slot, desiredRevisions))
	owner := ty.ownership.dataCell(view, slot)
	if len(cells) > 0 || owner == 0 || ty.cells.get(owner).Live() {
		return cells
	}

	// A job that does not fit must not keep the services down.
	if services := withoutJobs(ty.tenants(view, slot, currentRevisions)); len(services) > 0 {
		return ty.candidates(view, slot, services)
	}

	return nil
}

func withoutJobs(tenants []tenant) []tenant {
	return slices.DeleteFunc(tenants, func(t tenant) bool { return t.spec.Job })
}

// tenant is a member of a group, with the revision that it would run.
type tenant struct {
	view   *workloadView
	digest uint64
	spec   *workload.Spec
	needs  schema.Resources
	isIdle bool // needs a cell that suits it, but no room there
}

// Values for the desired argument of tenants.
const (
	currentRevisions = false
	desiredRevisions = true
)

// tenants lists the members of a group that have a replica in a slot. Each has its desired revision if desired is set.
// Otherwise it has the latest revision with volumes that has taken over the replica, if there is one.
func (ty *tenancy) tenants(view *workloadView, slot uint16, desired bool) (list []tenant) {
	for _, member := range ty.views.groups[view.group] {
		if slot >= member.volumeDemand().Replicas {
			continue
		}

		t, generation := tenant{view: member, digest: member.digest, spec: member.spec}, uint32(0)
		for _, instance := range member.instancesOf(slot) {
			spec := ty.views.specOf(member, instance.Digest)
			isLatest := instance.Current && instance.Generation >= generation
			hasVolumes := spec != nil && len(spec.Volumes) > 0
			if !desired && isLatest && hasVolumes {
				t.digest = instance.Digest
				t.spec = spec
				generation = instance.Generation
			}
		}

		t.needs = schema.ResourcesOf(t.spec)
		t.isIdle = slices.Contains(member.finishedSlots(), slot)
		list = append(list, t)
	}

	return list
}

// services returns a replica and the services that move with it. Jobs keep no service from failing over.
func (ty *tenancy) services(view *workloadView, slot uint16) []tenant {
	if view.group != "" {
		return withoutJobs(ty.tenants(view, slot, currentRevisions))
	}
	return []tenant{view.asTenant()}
}

// asTenant describes the revision in effect.
func (v *workloadView) asTenant() tenant {
	return tenant{view: v, digest: v.digest, spec: v.spec, needs: schema.ResourcesOf(v.spec)}
}

// finishedSlots returns the replicas that have run to their end.
func (v *workloadView) finishedSlots() (slots []uint16) {
	for _, r := range v.plan.Replicas {
		if r.Finished {
			slots = append(slots, r.Slot)
		}
	}
	return slots
}

// describe returns what is known about a tenant on a cell.
func (ty *tenancy) describe(t *tenant, slot uint16, on wire.CellID) placement.Tenant {
	described := placement.Tenant{
		Spec:    t.spec,
		Needs:   &t.needs,
		InPlace: true,
		Settled: t.isIdle,
		Storage: ty.ownership.storage(t.view, slot, on),
		Denied:  ty.denials.hasRefused(t.view, on, t.digest),
	}
	if t.isIdle {
		return described
	}

	var resident *schema.EndpointInstance // the tenant's last record here, or nil
	for cell, instance := range t.view.instancesOf(slot) {
		if cell != on || instance.State == schema.EndpointStopped {
			continue
		}

		resident = instance
		described.Held.Add(instance)
		if instance.Digest == t.digest && instance.Exists() {
			described.Settled = true
		}
	}

	// Any rival keeps a newcomer out, but only an older one displaces a resident.
	described.HasRival = ty.views.hasRival(t.view, on, resident)
	return described
}

// canHost reports whether a cell runs, or could start, all tenants of a slot.
func (ty *tenancy) canHost(c *placement.Cell, slot uint16, tenants []tenant) bool {
	return !ty.obstacle(c, placement.Pending{}, slot, tenants).Exists()
}

// obstacle returns what keeps a cell from running all tenants of a slot.
func (ty *tenancy) obstacle(c *placement.Cell, pending placement.Pending, slot uint16, tenants []tenant) placement.Obstacle {
	described := make([]placement.Tenant, 0, 2)
	for i := range tenants {
		described = append(described, ty.describe(&tenants[i], slot, c.ID))
	}
	return placement.CheckGroup(c, pending, described...)
}

// Penalties of a cell as the owner of volumes, from the least to the most serious.
const (
	penaltyShared = 1 << iota // it has another replica of the workload
	penaltyTight              // its disk may be too small
	penaltyImage              // it has failed to fetch an image
	penaltyCrash              // a service has kept exiting there
)

// request asks for a cell that can take over the tenants of a slot.
func (ty *tenancy) request(view *workloadView, slot uint16, tenants []tenant) *placement.Request {
	request := &placement.Request{
		Ranking:  placement.NewRanking(ty.cells.cluster.K0, ty.cells.cluster.K1, ty.rankingHash(view)),
		Slot:     decide.RankingSlot(view.spec, slot),
		Affinity: ty.affinity(view),
	}
	for _, replica := range view.plan.Replicas {
		if replica.Slot != slot {
			request.Spread.Add(&ty.cells.get(replica.Cell).Cell, 1)
		}
	}

	isShared := func(c *placement.Cell) bool { return request.Spread.On(c) > 0 && !view.spec.Oversubscribe }
	request.Accepts = func(c *placement.Cell) bool {
		// No other replica can stand in for one with volumes, so sharing a cell is better than staying down.
		isOccupied := isShared(c) && !view.hasVolumes()
		return !c.Closed && !isOccupied && ty.canHost(c, slot, tenants)
	}

	request.Penalty = func(c *placement.Cell) (penalty int) {
		if isShared(c) {
			penalty += penaltyShared
		}
		if ty.ownership.storage(view, slot, c.ID) != placement.StorageFits {
			penalty += penaltyTight
		}
		if ty.views.failsToFetch(view.group, slot, c.ID) {
			penalty += penaltyImage
		}
		if ty.views.hasCrashedOn(c.ID, tenants...) {
			penalty += penaltyCrash
		}
		return penalty
	}

	request.Distance = func(c *placement.Cell) int { return ty.ownership.distance(view, slot, c.ID) }
	request.Preference = func(c *placement.Cell) (worst int) {
		const isThere = false
		for i := range tenants {
			worst = max(worst, placement.LimitPreference(tenants[i].spec, c, isThere))
		}
		return worst
	}

	return request
}

// candidates returns the cells that can take over the tenants of a slot, best first.
func (ty *tenancy) candidates(view *workloadView, slot uint16, tenants []tenant) []wire.CellID {
	return ty.request(view, slot, tenants).Rank(ty.cells.cluster.Live)
}

// rankingHash returns the hash by which a workload ranks the cells. The members of a group or a project share one.
func (ty *tenancy) rankingHash(view *workloadView) uint64 {
	if project := ty.views.homeProject(view); project != "" {
		return ty.host.Store().Hash([]byte("project." + project))
	}
	if view.group == "" {
		return view.hash
	}
	return ty.host.Store().Hash([]byte(schema.PrefixStateful + view.group))
}

// Target returns the cell on which a stateful slot should run, or 0. If that is not the slot's live owner, the volumes
// should be moved there.
func (o *Orchestrator) Target(key string, slot uint16) wire.CellID {
	view := o.views.workloads[key]
	if view == nil || view.group == "" {
		return 0
	}

	owner := o.ownership.dataCell(view, slot)
	if owner == 0 {
		return o.ownership.firstCell(view, slot)
	}

	cells := o.Destinations(key, slot)
	if len(cells) == 0 {
		return owner
	}
	if to := o.ownership.movingTo(view, slot); slices.Contains(cells, to) && o.Accepts(key, slot, to) {
		return to
	}
	return cells[0]
}

// Destinations returns the cells to which a replica's volumes should move now, best first, or nil if they should stay. Their
// owner picks one, and keeps to it.
func (o *Orchestrator) Destinations(key string, slot uint16) []wire.CellID {
	view := o.views.workloads[key]
	if view == nil || view.group == "" {
		return nil
	}

	owner := o.ownership.dataCell(view, slot)
	cells := o.tenancy.destinations(view, slot, owner)

	// A move stops every member of the group. The budget does not delay a failover, because they are down already.
	overBudget := func(member *workloadView) bool { return !o.tenancy.mayStop(member, slot, owner) }
	if len(cells) > 0 && o.cells.get(owner).Live() && slices.ContainsFunc(o.views.groups[view.group], overBudget) {
		return nil
	}

	return cells
}

// Accepts reports whether a cell could run a replica and its group, in their current or their desired revisions.
func (o *Orchestrator) Accepts(key string, slot uint16, cell wire.CellID) bool {
	view := o.views.workloads[key]
	return view != nil && o.tenancy.accepts(view, slot, cell) && !o.views.failsToFetch(view.group, slot, cell)
}

func (ty *tenancy) accepts(view *workloadView, slot uint16, cell wire.CellID) bool {
	c := &ty.cells.get(cell).Cell
	if !c.Live() || c.Closed {
		return false
	}
	return ty.canHost(c, slot, ty.tenants(view, slot, currentRevisions)) || ty.canHost(c, slot, ty.tenants(view, slot, desiredRevisions))
}

// destinations returns the cells that would remove the reason why a replica's volumes should leave their owner, best first.
func (ty *tenancy) destinations(view *workloadView, slot uint16, owner wire.CellID) []wire.CellID {
	current, desired := ty.tenants(view, slot, currentRevisions), ty.tenants(view, slot, desiredRevisions)

	var cells []wire.CellID
	switch ty.whyLeave(slot, owner, current, desired) {
	case cannotStay:
		cells = ty.besideLead(view, ty.hostsFor(view.key, slot))
	case cannotUpdate:
		cells = ty.candidates(view, slot, desired)
	case shutsDown:
		cells = ty.besideLead(view, ty.remainingHosts(view, slot))
	default:
		cells = ty.optionalMoves(view, slot, owner, current)
	}

	return slices.DeleteFunc(cells, func(cell wire.CellID) bool { return cell == owner })
}

// remainingHosts returns the cells that could take over at once from an owner that shuts down, best first.
func (ty *tenancy) remainingHosts(view *workloadView, slot uint16) []wire.CellID {
	return slices.DeleteFunc(ty.hostsFor(view.key, slot), func(id wire.CellID) bool {
		return ty.cells.get(id).Flags&schema.FlagShuttingDown != 0 || !ty.ownership.volumes.IsInSync(view.key, slot, id)
	})
}

// optionalMoves returns the cells to which a replica's volumes should go although their owner could keep them.
func (ty *tenancy) optionalMoves(view *workloadView, slot uint16, owner wire.CellID, tenants []tenant) []wire.CellID {
	wishes := [...]wire.CellID{
		ty.requestedOwner(tenants, slot, owner),
		ty.moveWithLead(view, owner),
		ty.moveWithProject(view, slot, owner),
		ty.cellToJoin(view),
	}
	for _, to := range wishes {
		if to != 0 && slices.Contains(ty.hostsFor(view.key, slot), to) {
			return []wire.CellID{to}
		}
	}

	if cells := ty.hostsAfterCrashes(view, slot, tenants); len(cells) > 0 || !ty.isDoubledUp(view, slot, owner) {
		return cells
	}
	return slices.DeleteFunc(ty.candidates(view, slot, tenants), func(id wire.CellID) bool { return !ty.isVacant(view, slot, id) })
}

// departure is the reason why a replica's volumes have to leave their owner.
type departure uint8

const (
	mayStay      departure = iota
	cannotStay             // the owner is down or emptying, or can run neither revision
	cannotUpdate           // it is the replica's turn for an update that needs another cell
	shutsDown              // the owner has stopped their users, and may need much longer for other workloads
)

func (ty *tenancy) whyLeave(slot uint16, owner wire.CellID, current, desired []tenant) departure {
	c := &ty.cells.get(owner).Cell
	switch {
	case !c.Live() || c.Emptying():
		return cannotStay
	case c.Flags&schema.FlagShuttingDown != 0 && mayLeaveShutdown(slot, owner, current):
		return shutsDown
	case ty.canHost(c, slot, desired):
		return mayStay
	case !ty.canHost(c, slot, current):
		return cannotStay
	case slices.ContainsFunc(desired, func(t tenant) bool { return t.view.isBlocked(slot) }):
		return cannotUpdate
	}

	return mayStay
}

// mayLeaveShutdown reports whether the volumes of some tenants can move before the shutdown of their owner has ended. Otherwise
// the owner hands them over as its last step.
func mayLeaveShutdown(slot uint16, owner wire.CellID, tenants []tenant) bool {
	for _, t := range tenants {
		if isPinned(t.spec) || !t.spec.IsSync() {
			return false
		}

		for cell, instance := range t.view.instancesOf(slot) {
			if cell == owner && instance.Exists() && instance.State != schema.EndpointExited {
				return false
			}
		}
	}
	return true
}

// movesForUpdate reports whether a replica leaves the owner of its volumes in order to get the desired revision.
func (ty *tenancy) movesForUpdate(view *workloadView, slot uint16, owner wire.CellID) bool {
	return view.isBlocked(slot) && ty.whyLeave(slot, owner, ty.tenants(view, slot, currentRevisions), ty.tenants(view, slot, desiredRevisions)) == cannotUpdate
}

// isDoubledUp reports whether a drain or a failover has left a replica on the cell of a lower one, and it may move again.
func (ty *tenancy) isDoubledUp(view *workloadView, slot uint16, owner wire.CellID) bool {
	isSettled := !view.frozen && view.rolloutFailure == nil
	if !isSettled || !view.isMovableService() || view.spec.Oversubscribe {
		return false
	}

	return slices.ContainsFunc(view.plan.Replicas, func(r decide.Replica) bool { return r.Slot < slot && r.Cell == owner })
}

// isVacant reports whether a cell is reliable, has room for a slot's volumes, and has no replica of the workload.
func (ty *tenancy) isVacant(view *workloadView, slot uint16, id wire.CellID) bool {
	if ty.ownership.storage(view, slot, id) != placement.StorageFits {
		return false
	}

	c := ty.cells.get(id)
	return c.Trusted && !c.Damped && !slices.ContainsFunc(view.plan.Replicas, func(r decide.Replica) bool { return r.Cell == id })
}

// isPinned reports whether the operator has tied a workload's replicas to their cells.
func isPinned(spec *workload.Spec) bool {
	hasOneCopy := spec.IsTiedToHost() || spec.ReplicationFactor == 1
	return spec.NoFailover || spec.EveryCell || hasOneCopy
}

func (v *workloadView) isMovableService() bool {
	return v.spec != nil && !v.spec.Job && !isPinned(v.spec)
}

// isBlocked reports whether it is a replica's turn to be updated, but the owner of its volumes cannot take the update.
func (v *workloadView) isBlocked(slot uint16) bool {
	return !v.stalled() && slices.ContainsFunc(v.plan.Replicas, func(r decide.Replica) bool { return r.Slot == slot && r.Blocked })
}

// mayStop reports whether max_unavailable allows the move of a replica's volumes, which stops it. A lower number that
// has to move too goes first.
func (ty *tenancy) mayStop(view *workloadView, slot uint16, owner wire.CellID) bool {
	if view.spec.Job || !ty.serves(view, slot, owner) {
		return true // the move takes no serving replica away
	}

	down := 0
	for _, other := range view.plan.Replicas {
		if other.Slot == slot || other.Finished {
			continue
		}

		home := cmp.Or(ty.ownership.dataCell(view, other.Slot), other.Cell)
		if !ty.serves(view, other.Slot, home) {
			down++
		} else if other.Slot < slot && len(ty.destinations(view, other.Slot, home)) > 0 { // it moves first
			down++
		}
	}

	return down < max(1, int(view.spec.Update.UnavailableMax))
}

func (ty *tenancy) serves(view *workloadView, slot uint16, on wire.CellID) bool {
	for cell, instance := range view.instancesOf(slot) {
		if cell == on && instance.State == schema.EndpointReady && ty.cells.get(cell).Trusted {
			return true
		}
	}
	return false
}

// requestedOwner returns the cell to which "colloid cluster rebalance" has sent a slot's volumes, or 0.
func (ty *tenancy) requestedOwner(tenants []tenant, slot uint16, owner wire.CellID) (requested wire.CellID) {
	for _, t := range tenants {
		for cell, instance := range t.view.instancesOf(slot) {
			if cell == owner {
				requested = cmp.Or(requested, ty.rebalancer.requestedMove(t.view, cell, instance))
			}
		}
	}
	return requested
}
