package workloads

import (
	"cmp"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strconv"
	"strings"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/decide"
	"colloid.net/meshd/workloads/placement"
)

// Volumes decides which cell owns the volumes of a replica. It is asked only about workloads with volumes.
type Volumes interface {
	// Owner returns the cell to which a slot is pinned, dead or alive. If there is none, the orchestrator chooses a
	// cell and pins the slot there itself.
	Owner(key string, slot uint16) (cell wire.CellID, ok bool)
	// Gate reports whether the local instance may start, and whether it must stop now. Status shows the reason.
	Gate(key string, slot uint16) (start, stop bool, why string)
	// Paused reports whether a running instance cannot write, because its volumes lack a majority.
	Paused(key string, slot uint16) bool
}

// SetVolumes connects the volume controller. Without one, a replica with volumes waits for its cell.
func (o *Orchestrator) SetVolumes(v Volumes) { o.ownership.volumes = v }

// VolumeChanged must be called when an answer of [Volumes] changes, with the name that [workload.Spec.VolumeGroup] returns.
func (o *Orchestrator) VolumeChanged(name string) {
	group := name[:max(0, strings.LastIndexByte(name, '-'))]
	for _, view := range o.views.groups[group] {
		o.queue.enqueue(view)
	}
}

// Generation changes whenever the results of Workloads, Target or Candidates may have changed.
func (o *Orchestrator) Generation() uint64 { return o.views.generation }

// Workloads returns the key and effective spec of every workload with volumes, in a deterministic order. The replica
// count is lowered to not far above the replicas that exist, so that the cost follows what is placed.
func (o *Orchestrator) Workloads() iter.Seq2[string, *workload.Spec] {
	return func(yield func(string, *workload.Spec) bool) {
		for _, group := range slices.Sorted(maps.Keys(o.views.groups)) {
			for _, view := range o.views.groups[group] {
				if !yield(view.key, view.volumeDemand()) {
					return
				}
			}
		}
	}
}

// demandStep is the number of replicas by which the count that the volume controller sees grows.
const demandStep = 32

// replicasNeedingVolumes returns the number of replicas for which the volume controller should provide volumes.
func (v *workloadView) replicasNeedingVolumes() int {
	replicas := int(v.spec.Replicas)
	switch {
	case v.frozen:
		replicas = v.plan.Desired // a frozen workload keeps the replicas that it has
	case v.spec.Schedule != "" && !v.finishesRun:
		replicas = 0 // the spec has not run yet; that of a run has no schedule, see scheduledRun
	}

	// The count stops at the next multiple of demandStep above the replicas that have records, so that the cost follows
	// the placed replicas rather than the desired count.
	recorded := 0
	if len(v.records) > 0 {
		recorded = int(v.records[len(v.records)-1].slot) + 1
	}

	return min(replicas, (recorded/demandStep+1)*demandStep)
}

// volumeDemand returns the spec that the volume controller sees: the one in effect, or a copy with the number of
// replicas and the kind of volume corrected. The pointer stays the same while the content does.
func (v *workloadView) volumeDemand() *workload.Spec {
	replicas := v.replicasNeedingVolumes()

	// A rollback changes the revision, but the data stays in the kind of volume that the operator's spec names.
	applied := v.spec
	if v.held && len(v.wanted.Volumes) > 0 {
		applied = v.wanted
	}

	fits := func(spec *workload.Spec) bool {
		hasKind := spec.IsSync() == applied.IsSync() && spec.ConversionStep() == applied.ConversionStep()
		return hasKind && int(spec.Replicas) == replicas
	}
	if fits(v.spec) {
		return v.spec
	}

	// A change of v.spec clears v.demand, so only the corrected fields can be out of date.
	if v.demand == nil || !fits(v.demand) {
		v.demand = new(*v.spec)
		v.demand.Replicas = uint16(replicas)
		v.demand.Replication = applied.Replication
		v.demand.Conversion = applied.Conversion
		v.demand.ConversionID = applied.ConversionID
	}

	return v.demand
}

// Candidates returns the cells that could restore a replica and the rest of its group, best first. Cells that accept no
// new work are left out.
func (o *Orchestrator) Candidates(key string, slot uint16) []wire.CellID {
	return o.tenancy.hostsFor(key, slot)
}

func (ty *tenancy) hostsFor(key string, slot uint16) []wire.CellID {
	view := ty.views.workloads[key]
	if view == nil || view.group == "" {
		return nil
	}
	if cells := ty.candidates(view, slot, ty.tenants(view, slot, false)); len(cells) > 0 {
		return cells
	}

	// A current revision that fits nowhere counts as failing, so the replica would be updated.
	cells := ty.candidates(view, slot, ty.tenants(view, slot, true))
	owner := ty.ownership.dataCell(view, slot)
	if len(cells) > 0 || owner == 0 || ty.cells.get(owner).Live() {
		return cells
	}

	// A job that does not fit must not keep the services down.
	if services := withoutJobs(ty.tenants(view, slot, false)); len(services) > 0 {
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

// tenancy works out which cells can host the workloads that share a replica's volumes.
type tenancy struct {
	*localCell
	views      *views
	cells      *cells
	denials    *denials
	ownership  *ownership
	rebalancer *rebalancer
}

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
		t.isIdle = slices.ContainsFunc(member.plan.Replicas, func(r decide.Replica) bool { return r.Slot == slot && r.Finished })
		list = append(list, t)
	}

	return list
}

// canHost reports whether a cell runs, or could start, all tenants of a slot.
func (ty *tenancy) canHost(c *placement.Cell, slot uint16, tenants []tenant) bool {
	total := c.Ledger.Amount
	for _, t := range tenants {
		if placement.Refusal(c, t.spec) != placement.Nothing {
			return false
		}

		if t.isIdle {
			continue
		}

		// The ledger includes whatever the tenant holds here already, and a new instance would take its place.
		var held placement.Footprint
		var resident *schema.EndpointInstance // the tenant's last record here, or nil
		running := false
		for cell, instance := range t.view.instancesOf(slot) {
			if cell == c.ID && instance.State != schema.EndpointStopped {
				held.Add(instance)
				if instance.Digest == t.digest && instance.Exists() {
					running = true
				}
				resident = instance
			}
		}

		// Any rival keeps a newcomer out, but only an older one displaces a resident.
		if ty.views.hasRival(t.view, c.ID, resident) {
			return false
		}
		if running {
			continue // the host has admitted it, and it has its resources
		}

		total = total.Minus(held.Amount()).Plus(placement.AmountOf(&t.needs))
		portTaken := slices.ContainsFunc(t.needs.On(c.Flags).Ports, func(port uint32) bool {
			return c.Ledger.PortHolders(port) > 0 && !held.HasPort(port)
		})

		lacksRoom := total.Exceeds(&c.Capacity, &t.needs) != placement.Nothing
		if portTaken || lacksRoom || ty.denials.hasRefused(t.view, c.ID, t.digest) {
			return false
		}
	}

	return true
}

// candidates ranks the cells that can host a slot like package decide does, but spreading is only a preference here:
// sharing a cell with another replica is better than staying down.
func (ty *tenancy) candidates(view *workloadView, slot uint16, tenants []tenant) []wire.CellID {
	onCell, inZone := map[wire.CellID]int{}, map[string]int{}
	for _, replica := range view.plan.Replicas {
		if c := ty.cells.get(replica.Cell); replica.Slot != slot && c.Zone != "" {
			inZone[c.Zone]++
		}
		if replica.Slot != slot {
			onCell[replica.Cell]++
		}
	}

	cells := slices.DeleteFunc(slices.Clone(ty.cells.cluster.Live), func(c *placement.Cell) bool {
		return c.Closed || !ty.canHost(c, slot, tenants)
	})
	ranking := placement.NewRanking(ty.cells.cluster.K0, ty.cells.cluster.K1, ty.rankingHash(view))

	// A damped cell ranks as if it had one more replica.
	lastResort := func(c *placement.Cell) int {
		if c.Damped {
			return onCell[c.ID] + 1
		}
		return onCell[c.ID]
	}

	slices.SortFunc(cells, func(a, b *placement.Cell) int {
		if order := cmp.Or(lastResort(a)-lastResort(b), inZone[a.Zone]-inZone[b.Zone]); order != 0 {
			return order
		}
		return cmp.Compare(ranking.Score(b.ID, slot), ranking.Score(a.ID, slot))
	})

	ids := make([]wire.CellID, len(cells))
	for i, c := range cells {
		ids[i] = c.ID
	}

	return ids
}

// rankingHash returns the hash by which a workload ranks the cells. The members of a group share one.
func (ty *tenancy) rankingHash(view *workloadView) uint64 {
	if view.group == "" {
		return view.hash
	}
	return ty.host.Store().Hash([]byte(schema.PrefixStateful + view.group))
}

// Target returns the cell on which a stateful slot should run, or 0. If that is not the slot's live owner, the volumes
// should be moved there.
func (o *Orchestrator) Target(key string, slot uint16) wire.CellID {
	return o.tenancy.target(key, slot)
}

func (ty *tenancy) target(key string, slot uint16) wire.CellID {
	view := ty.views.workloads[key]
	if view == nil || view.group == "" {
		return 0
	}

	owner := ty.ownership.dataCell(view, slot)
	if owner == 0 {
		return ty.ownership.firstCell(view, slot)
	}

	destination := ty.destination(view, slot, owner)
	overBudget := func(member *workloadView) bool { return !ty.mayStop(member, slot, owner) }

	// A move stops every member of the group. The budget does not delay a failover, because they are down already.
	if destination != owner && ty.cells.get(owner).Live() && slices.ContainsFunc(ty.views.groups[view.group], overBudget) {
		return owner
	}

	return destination
}

// destination returns the cell that should own a replica's volumes. That is the present owner unless there is a reason
// and a place to move.
func (ty *tenancy) destination(view *workloadView, slot uint16, owner wire.CellID) wire.CellID {
	c, current, desired := &ty.cells.get(owner).Cell, ty.tenants(view, slot, false), ty.tenants(view, slot, true)
	takesDesired := ty.canHost(c, slot, desired)
	var cells []wire.CellID
	takesNeither := func() bool { return !takesDesired && !ty.canHost(c, slot, current) }

	switch {
	case !c.Live() || c.Emptying() || takesNeither():
		// The replica cannot stay.
		cells = ty.hostsFor(view.key, slot)
	case !takesDesired && slices.ContainsFunc(desired, func(t tenant) bool { return t.view.isBlocked(slot) }):
		// The replica could stay, but it is its turn for an update that needs another cell.
		cells = ty.candidates(view, slot, desired)
	default:
		requested := ty.requestedOwner(current, slot, owner)
		if requested != 0 && slices.Contains(ty.hostsFor(view.key, slot), requested) {
			return requested
		}
		if ty.isDoubledUp(view, slot, owner) {
			cells = slices.DeleteFunc(ty.candidates(view, slot, current), func(id wire.CellID) bool { return !ty.isVacant(view, id) })
		}
	}

	if len(cells) == 0 {
		return owner
	}

	return cells[0]
}

// isDoubledUp reports whether a drain or a failover has left a replica on the cell of a lower one, and it may move again.
func (ty *tenancy) isDoubledUp(view *workloadView, slot uint16, owner wire.CellID) bool {
	isSettled := !view.frozen && view.rolloutFailure == nil
	if !isSettled || !view.isMovableService() || view.spec.Oversubscribe {
		return false
	}

	return slices.ContainsFunc(view.plan.Replicas, func(r decide.Replica) bool { return r.Slot < slot && r.Cell == owner })
}

// isVacant reports whether a cell is reliable, and has no replica of a workload.
func (ty *tenancy) isVacant(view *workloadView, id wire.CellID) bool {
	c := ty.cells.get(id)
	return c.Trusted && !c.Damped && !slices.ContainsFunc(view.plan.Replicas, func(r decide.Replica) bool { return r.Cell == id })
}

// isPinned reports whether the operator has tied a workload's replicas to their cells.
func isPinned(spec *workload.Spec) bool {
	hasOneCopy := len(spec.HostDirectories()) > 0 || spec.ReplicationFactor == 1
	optsOut := spec.NoFailover || spec.Failover == workload.FailoverNone
	return optsOut || spec.EveryCell || hasOneCopy
}

func (v *workloadView) isMovableService() bool {
	return v.spec != nil && !v.spec.Job && !isPinned(v.spec)
}

// cannotFailOver returns the cell whose loss would leave a service with nowhere to go, or 0. It judges each service by
// itself, although those of one cell would compete for the same room.
func (ty *tenancy) cannotFailOver(view *workloadView) wire.CellID {
	if !view.isMovableService() || len(view.plan.Replicas) == 0 {
		return 0
	}

	first := view.plan.Replicas[0]
	isSpread := slices.ContainsFunc(view.plan.Replicas, func(r decide.Replica) bool { return r.Cell != first.Cell })
	if isSpread || !first.Updated {
		return 0
	}

	tenants := []tenant{{view: view, digest: view.digest, spec: view.spec, needs: schema.ResourcesOf(view.spec)}}
	if view.group != "" {
		tenants = withoutJobs(ty.tenants(view, first.Slot, false))
	}

	// A service that suits no other cell is pinned by its constraints.
	var atRisk wire.CellID
	for _, c := range ty.cells.cluster.Live {
		if c.ID == first.Cell || c.Closed || placement.Refusal(c, view.spec) != placement.Nothing {
			continue
		}
		if ty.canHost(c, first.Slot, tenants) {
			return 0
		}
		atRisk = first.Cell
	}

	return atRisk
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
		} else if other.Slot < slot && ty.destination(view, other.Slot, home) != home { // it moves first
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

// hasVolumes reports whether replicas of a workload have volumes of their own.
func (v *workloadView) hasVolumes() bool {
	return v.spec != nil && v.spec.Stateful && len(v.spec.Volumes) > 0
}

// volumesRefusal returns the error for a drain or leave that would abandon volumes.
func volumesRefusal(list []string, command string) error {
	shown := strings.Join(list[:min(len(list), replicasNamed)], ", ")
	if more := len(list) - replicasNamed; more > 0 {
		shown += fmt.Sprintf(" and %d more", more)
	}
	return errors.New("the volumes of " + shown + " exist only on this cell, so these replicas would restart " +
		"elsewhere without their data: save it first, then `" + command + " --abandon-volumes`; the files stay on this machine")
}

// replicasNamed limits the replicas listed in one message.
const replicasNamed = 5

// volumeAlarms adds an alarm for each replica that moved without its data.
func volumeAlarms(w *api.WorkloadStatus, add func(api.Alarm)) {
	for _, instance := range w.Instances {
		if instance.DataOn != "" {
			add(api.AlarmWorkloadDataElsewhere.Warning(
				fmt.Sprintf("%s/%d started on cell %s without its volume data, which is on cell %s", schema.WorkloadName(w.Key),
					instance.Slot, instance.Cell, instance.DataOn),
				"volumes are not replicated: bring that cell back or copy the data; the warning lasts as long as this instance").
				ForWorkload(w.Key).ForItem(strconv.Itoa(int(instance.Slot))))
		}
	}
}

// failoverAlarm warns in advance if the loss of one cell would leave a service with nowhere to go.
func (ty *tenancy) failoverAlarm(view *workloadView, add func(api.Alarm)) {
	if cell := ty.cannotFailOver(view); cell != 0 {
		text := fmt.Sprintf("%s: no other cell could take it over if cell %s were lost", view.name, cell)
		add(api.AlarmWorkloadNoFailover.Warning(text, "colloid explain "+view.name).ForWorkload(view.key))
	}
}
