package workloads

import (
	"math"
	"slices"
	"time"

	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/decide"
	"colloid.net/meshd/workloads/placement"
)

// ownership pins each replica with volumes to the cell that has its data.
type ownership struct {
	*localCell
	views *views
	cells *cells

	volumes Volumes
}

// dataCell returns the cell that owns the volumes of a replica, or 0. Members of a group share them.
func (p *ownership) dataCell(view *workloadView, slot uint16) wire.CellID {
	if !view.hasVolumes() {
		return 0
	}

	owner, _ := p.volumes.Owner(view.key, slot)
	return owner
}

// movingTo is Volumes.Destination for any workload.
func (p *ownership) movingTo(view *workloadView, slot uint16) wire.CellID {
	if !view.hasVolumes() {
		return 0
	}
	return p.volumes.Destination(view.key, slot)
}

// isMoving reports whether the volumes of a blocked replica are on their way to a cell that may take its update.
func (p *ownership) isMoving(view *workloadView, r decide.Replica) bool {
	to := p.movingTo(view, r.Slot)
	return r.Blocked && to != 0 && !p.views.failsToFetch(view.group, r.Slot, to)
}

// isPaused reports whether the volumes of any replica are paused. Such volumes cannot get another owner.
func (p *ownership) isPaused(view *workloadView) bool {
	isPaused := func(r decide.Replica) bool { return p.volumes.Paused(view.key, r.Slot) }
	return view.hasVolumes() && slices.ContainsFunc(view.plan.Replicas, isPaused)
}

// storage is Volumes.Storage for any workload.
func (p *ownership) storage(view *workloadView, slot uint16, cell wire.CellID) placement.Storage {
	if !view.hasVolumes() {
		return placement.StorageFits
	}
	return p.volumes.Storage(view.key, slot, cell)
}

// distance is Volumes.Distance for any workload.
func (p *ownership) distance(view *workloadView, slot uint16, cell wire.CellID) int {
	if !view.hasVolumes() {
		return 0
	}
	return p.volumes.Distance(view.key, slot, cell)
}

// failoverAfter is Volumes.FailoverAfter for the first replica of any workload.
func (p *ownership) failoverAfter(view *workloadView) time.Duration {
	if !view.hasVolumes() {
		return 0
	}
	return p.volumes.FailoverAfter(view.key, 0)
}

// gate is Volumes.Gate for any workload.
func (p *ownership) gate(view *workloadView, slot uint16) (start, stop bool, why string) {
	if !view.hasVolumes() {
		return true, false, ""
	}
	return p.volumes.Gate(view.key, slot)
}

// hasLostFormerVolumes reports whether another cell owns the volumes of a local instance that an update takes them from. The gate
// concerns only the volumes of the spec in effect, and the update may never replace that instance.
func (p *ownership) hasLostFormerVolumes(view *workloadView, l *localInstance) bool {
	if len(l.spec.Volumes) == 0 || l.spec.GroupName(view.key) == view.group {
		return false
	}

	owner := p.volumes.OwnerFor(view.key, l.slot, l.spec)
	return owner != 0 && owner != p.self
}

// firstCell returns the cell that is proposed for the new volumes of a replica, or 0. That is where the oldest
// reservation of the group is.
func (p *ownership) firstCell(view *workloadView, slot uint16) (first wire.CellID) {
	since := uint64(math.MaxUint64)
	for _, member := range p.views.groups[view.group] {
		for cell, instance := range member.instancesOf(slot) {
			c, spec := p.cells.get(cell), p.views.specOf(member, instance.Digest)
			stays := c.Live() && !c.Emptying() && instance.State != schema.EndpointStopped
			hasVolumes := spec != nil && len(spec.Volumes) > 0
			if !stays || !hasVolumes {
				continue
			}

			winsTie := instance.Since == since && cell < first
			if instance.Since < since || winsTie {
				first = cell
				since = instance.Since
			}
		}
	}

	return first
}

// owner implements decide.Workload.Owner.
func (p *ownership) owner(view *workloadView, slot uint16) (owner wire.CellID, leased bool) {
	owner = p.dataCell(view, slot)
	if owner != 0 {
		return owner, true
	}

	// The members of a group must agree on a cell before any of them has created the volumes.
	if len(p.views.groups[view.group]) > 1 {
		return p.firstCell(view, slot), false
	}

	return 0, false
}
