package workloads

import (
	"iter"
	"maps"
	"slices"
	"strings"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/placement"
)

// Volumes decides which cell owns the volumes of a replica. It is asked only about workloads with volumes.
type Volumes interface {
	// Owner returns the cell to which a slot is pinned, dead or alive. There is none until the volumes exist.
	Owner(key string, slot uint16) (cell wire.CellID, ok bool)
	// OwnerFor is like Owner for the volumes of a revision that is no longer in effect. It returns 0 if they have no owner.
	OwnerFor(key string, slot uint16, revision *workload.Spec) wire.CellID
	// Gate reports whether the local instance may start, and whether it must stop now. Status shows the reason.
	Gate(key string, slot uint16) (start, stop bool, why string)
	// Paused reports whether a running instance cannot write, because its volumes lack a majority.
	Paused(key string, slot uint16) bool
	// Storage reports whether a cell has, or could get, a copy of the volumes.
	Storage(key string, slot uint16, cell wire.CellID) placement.Storage
	// Distance ranks a cell as the owner by the time for which writes would wait for the network. 0 is best.
	Distance(key string, slot uint16, cell wire.CellID) int
	// Destination returns the cell to which the owner is moving the volumes, or 0.
	Destination(key string, slot uint16) wire.CellID
	// IsInSync reports whether a cell could take the volumes over without a copy being made first.
	IsInSync(key string, slot uint16, cell wire.CellID) bool
	// HasDirectory reports whether a cell has a live directory of the volumes.
	HasDirectory(key string, slot uint16, cell wire.CellID) bool
	// FailoverAfter returns how long the volumes wait for an owner that has failed.
	FailoverAfter(key string, slot uint16) time.Duration
}

// SetVolumes connects the volume controller. It must be called before the cell starts.
func (o *Orchestrator) SetVolumes(v Volumes) { o.ownership.volumes = v }

// VolumeChanged must be called when an answer of [Volumes] changes, with the name that [workload.Spec.VolumeGroup] returns.
func (o *Orchestrator) VolumeChanged(name string) {
	group := name[:max(0, strings.LastIndexByte(name, '-'))]
	for _, view := range o.views.groups[group] {
		o.queue.enqueue(view)
		o.queue.enqueueProject(view)
	}

	for view := range o.cells.get(o.self).workloads {
		usesGroup := func(l *localInstance) bool { return len(l.spec.Volumes) > 0 && l.spec.GroupName(view.key) == group }
		if view.group != group && slices.ContainsFunc(view.local, usesGroup) {
			o.queue.enqueue(view)
		}
	}
}

// Retry ends the backoff of a workload's local instances, because a likely cause of their exits has gone.
func (o *Orchestrator) Retry(key string) {
	if view := o.views.workloads[key]; view != nil {
		view.endBackoffs()
		o.queue.enqueue(view)
	}
}

// IsReleaseGood reports whether all workloads of a workload's project have proven their desired revisions.
func (o *Orchestrator) IsReleaseGood(key string) bool {
	view := o.views.workloads[key]
	if view == nil {
		return false
	}
	return !o.isUnproven(view) && !slices.ContainsFunc(o.views.members(view), o.isUnproven)
}

// isUnproven reports whether a workload keeps its release from being good. Stopping a failed update does not make it good.
func (o *Orchestrator) isUnproven(view *workloadView) bool {
	switch {
	case view.spec == nil || view.wanted == nil || view.held || view.frozen || view.restoring != nil:
		return true
	case view.wanted.Schedule != "" || view.spec.Run != 0:
		return false
	case view.isStopped():
		return !view.isJob() && o.rollouts.onTrial(view)
	case view.isJob():
		return jobOutcome(view) != schema.OutcomeGood
	}
	return !o.rollouts.isGood(view)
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
		return spec.IsSync() == applied.IsSync() && int(spec.Replicas) == replicas
	}
	if fits(v.spec) {
		return v.spec
	}

	// A change of v.spec clears v.demand, so only the corrected fields can be out of date.
	if v.demand == nil || !fits(v.demand) {
		v.demand = new(*v.spec)
		v.demand.Replicas = uint16(replicas)
		v.demand.Replication = applied.Replication
	}

	return v.demand
}

// hasVolumes reports whether replicas of a workload have volumes of their own.
func (v *workloadView) hasVolumes() bool {
	return v.spec != nil && v.spec.Stateful && len(v.spec.Volumes) > 0
}
