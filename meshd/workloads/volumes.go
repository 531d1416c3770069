package workloads

import (
	"cmp"
	"errors"
	"fmt"
	"iter"
	"strings"

	"colloid.net/ipc/api"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/placement"
	"colloid.net/workload"
)

// Volumes decides which cell owns the volumes of a replica. It is asked only about workloads with volumes.
type Volumes interface {
	// Owner returns the cell to which a slot is pinned, dead or alive. If there is none, the orchestrator chooses a
	// cell and pins the slot there itself.
	Owner(key string, slot uint16) (cell wire.CellID, ok bool)
	// Gate reports whether the local instance may start, and whether it must stop now. Status shows the reason.
	Gate(key string, slot uint16) (start, stop bool, why string)
}

// SetVolumes connects the volume controller. Without one, a replica with volumes waits for its cell.
func (o *Orchestrator) SetVolumes(v Volumes) { o.ownership.volumes = v }

// VolumesChanged must be called when an answer of [Volumes] changes.
func (o *Orchestrator) VolumesChanged() { o.planChanged() }

// Generation changes whenever the results of Workloads, Target or Candidates may have changed.
func (o *Orchestrator) Generation() uint64 { return o.generation }

// Workloads returns the key and effective spec of every workload in the current plan, in a deterministic order.
func (o *Orchestrator) Workloads() iter.Seq2[string, *workload.Spec] {
	return func(yield func(string, *workload.Spec) bool) {
		for _, w := range o.scheduler.workloads {
			if !yield(w.Key, w.Spec) {
				return
			}
		}
	}
}

// Candidates returns the cells that could run a stateful slot and its group, best first.
func (o *Orchestrator) Candidates(key string, slot uint16) []wire.CellID {
	return o.planner.Candidates(o.host.Store().Hash([]byte(key)), slot)
}

// Target returns the cell on which a stateful slot should run, or 0. If that is not the slot's live owner, the volumes
// should be moved there.
func (o *Orchestrator) Target(key string, slot uint16) wire.CellID {
	view := o.views.workloads[key]
	if view == nil || view.input == nil {
		return 0
	}
	owner := view.input.Anchor(slot)
	if owner == 0 {
		return cellOf(o.plan, view.hash, slot)
	}
	m, requested := o.member(owner), wire.CellID(0)
	stay := m.InService && !m.Drained && m.State != schema.Leaving
	for i := range o.scheduler.workloads {
		w := &o.scheduler.workloads[i]
		member := o.views.byHash[w.KeyHash]
		if member == nil || member != view && (w.Group == "" || w.Group != view.input.Group) {
			continue
		}
		stay = stay && (slot >= w.Spec.Replicas || cellOf(o.plan, w.KeyHash, slot) != 0)
		for _, c := range member.occupants {
			if c.cell == owner && c.Slot == slot {
				requested = cmp.Or(requested, o.scheduler.requestedMove(member, &c))
			}
		}
	}
	if stay && requested == 0 {
		return owner
	}
	for _, cell := range o.Candidates(key, slot) {
		if !stay || cell == requested {
			return cell
		}
	}
	return owner
}

// cellOf returns the cell of a stateful slot in a plan, or 0.
func cellOf(plan *placement.Plan, keyHash uint64, slot uint16) wire.CellID {
	for _, replica := range plan.Of(keyHash) {
		if replica.Slot == slot {
			return replica.Cell
		}
	}
	return 0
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
func volumeAlarms(w *api.WorkloadStatus, add func(severity, text, hint string)) {
	for _, instance := range w.Instances {
		if instance.DataOn != "" {
			add("warning", fmt.Sprintf("%s/%d started on cell %s without its volume data, which is on cell %s", w.Key,
				instance.Slot, instance.Cell, instance.DataOn),
				"volumes are not replicated: bring that cell back or copy the data; the warning lasts as long as this instance")
		}
	}
}
