package workloads

import (
	"fmt"
	"maps"
	"math"
	"slices"

	"colloid.net/internal/workload"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/reconcile"
)

// ownership pins each replica with volumes to the cell that has its data. It keeps its own records for the slots
// that no volume controller manages.
type ownership struct {
	*localCell
	views *views
	cells *cells

	volumes Volumes // may be nil
}

func ownerKey(name string, slot uint16) string {
	return schema.RolloutKey(name, schema.RolloutOwner+hex64(uint64(slot)))
}

// managed returns the owner according to the volume controller.
func (p *ownership) managed(view *workloadView, slot uint16) (wire.CellID, bool) {
	if p.volumes == nil || !view.hasVolumes() {
		return 0, false
	}
	return p.volumes.Owner(view.key, slot)
}

// gate is Volumes.Gate for any workload. It also keeps a workload down while its backup is being restored.
func (p *ownership) gate(view *workloadView, slot uint16) (start, stop bool, why string) {
	if p.volumes == nil || !view.hasVolumes() {
		return true, false, ""
	}
	if view.spec.IsBeingRestored() {
		return false, true, "waiting for its data; if the restore was interrupted, run `colloid backup restore` again"
	}
	return p.volumes.Gate(view.key, slot)
}

// record returns the owner record of a slot. Its To is 0 if the data was abandoned or the slot has never run.
func (p *ownership) record(view *workloadView, slot uint16) schema.Assignment {
	if siblings := p.views.rollout(view).owners[slot]; len(siblings) > 0 {
		return siblings[0]
	}
	return schema.Assignment{}
}

// dataCell returns the cell that has the volumes of a replica, or 0. Members of a group share them.
func (p *ownership) dataCell(view *workloadView, slot uint16) wire.CellID {
	if owner, ok := p.managed(view, slot); ok {
		return owner
	}
	if owner := p.record(view, slot).To; owner != 0 {
		return owner
	}

	for _, member := range p.views.groups[view.group] {
		if owner := p.record(member, slot).To; owner != 0 {
			return owner
		}
	}

	return 0
}

// firstCell returns the cell on which the volumes of a replica are about to be created, or 0. That is where the oldest
// instance of the group is.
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
	owner, leased = p.managed(view, slot)
	if leased {
		return owner, true
	}

	owner = p.dataCell(view, slot)
	// The members of a group must agree on a cell before any of them has created the volumes.
	if owner == 0 && len(p.views.groups[view.group]) > 1 {
		return p.firstCell(view, slot), false
	}

	return owner, false
}

// claim records this cell as the owner of a replica's volumes once an instance may have written to them. since is the
// time at which the instance was reserved: of concurrent claims, the oldest wins. Data that was abandoned on this cell
// is claimed only if reclaim is set.
func (p *ownership) claim(view *workloadView, actual *reconcile.Actual, since uint64, reclaim bool) {
	// A frozen workload may run a revision with volumes although view.spec has none. The instance's own spec decides.
	if !view.hasVolumes() && !view.frozen {
		return
	}

	slot, name := actual.ID.Slot, schema.WorkloadName(view.key)
	if _, ok := p.managed(view, slot); ok {
		p.host.Publish(ownerKey(name, slot), nil) // the volume controller has taken over
		return
	}

	record := p.record(view, slot)
	hasOwner := record.To != 0
	abandonedHere := record.From == p.self
	staysAbandoned := abandonedHere && !reclaim

	notLaunched := actual.State == reconcile.Starting && actual.PID == 0
	if hasOwner || staysAbandoned || notLaunched {
		return
	}
	if spec, err := workload.Decode(actual.Spec); err != nil || !spec.Stateful || len(spec.Volumes) == 0 {
		return // the instance's own revision has no volumes
	}

	// The data here is no longer abandoned. A copy on another cell stays on record, for otherCopy.
	if abandonedHere {
		record.From = 0
	}

	record.Slot, record.To, record.Since = slot, p.self, since
	p.host.Publish(ownerKey(name, slot), schema.AppendAssignments(nil, []schema.Assignment{record}))
}

// release frees the replicas whose only copy of the data is on a cell, so that they start elsewhere with empty
// volumes. Unless abandon is set, it refuses with an error that suggests the command.
func (p *ownership) release(cell wire.CellID, abandon bool, command string) error {
	var list []string
	for _, key := range p.views.workloadKeys() {
		view := p.views.workloads[key]
		if !view.hasVolumes() {
			continue
		}

		for _, slot := range slices.Sorted(maps.Keys(p.views.rollout(view).owners)) {
			// A volume controller answers for its own slots, and a replica that scaling down has removed starts
			// nowhere.
			if _, managed := p.managed(view, slot); managed || slot >= view.spec.Replicas || p.record(view, slot).To != cell {
				continue
			}
			list = append(list, fmt.Sprintf("%s/%d", key, slot))
			if abandon {
				record := schema.Assignment{Slot: slot, From: cell, Since: math.MaxUint64} // loses to any concurrent claim
				p.host.Publish(ownerKey(schema.WorkloadName(key), slot), schema.AppendAssignments(nil, []schema.Assignment{record}))
			}
		}
	}

	if len(list) > 0 && !abandon {
		return volumesRefusal(list, command)
	}

	return nil
}

// otherCopy returns a cell with data that the owner of a slot lacks, or 0. The data was abandoned, or written during
// a concurrent first start.
func (p *ownership) otherCopy(view *workloadView, slot uint16, owner wire.CellID) wire.CellID {
	for _, record := range p.views.rollout(view).owners[slot] {
		for _, cell := range [...]wire.CellID{record.From, record.To} {
			if cell != 0 && cell != owner {
				return cell
			}
		}
	}
	return 0
}
