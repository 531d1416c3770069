package reconcile

import (
	"cmp"
	"slices"

	"colloid.net/meshd/workloads/placement"
)

// leave handles an instance in a slot that the plan does not assign to this cell. revisions lists the slot's instances.
func (r *run) leave(w *placement.Workload, replicas []placement.Replica, instance *Actual, revisions []*Actual) {
	slot := instance.ID.Slot
	if r.Authoritative && !r.HoldStarts &&
		(instance.State == Denied || w.Spec.Stateful && r.duplicate(w, instance)) {
		r.stop(w, instance)
		return
	}
	switch {
	case !r.mayStop(w):
	case instance.State == Exited:
		r.stop(w, instance)
	case w.Spec.Stateful:
		if slot >= w.Spec.Replicas || r.mayMove(w, replicas, instance) {
			r.stopFirst(w, instance)
		}
	case instance.State == Backoff && instance.ID.Digest == w.Digest && len(replicas) == int(w.Spec.Replicas),
		r.covered(w, replicas, instance), superseded(w, instance, revisions):
		r.retireServing(w, instance)
	}
}

// superseded reports whether a better revision is ready in an instance's slot: the desired one, or else the one that
// started last. This happens when a slot loses its place during an update.
func superseded(w *placement.Workload, instance *Actual, revisions []*Actual) bool {
	return instance.ID.Digest != w.Digest && slices.ContainsFunc(revisions, func(other *Actual) bool {
		return other.State == Ready && (other.ID.Digest == w.Digest ||
			cmp.Or(cmp.Compare(other.StartTicks, instance.StartTicks), other.ID.Compare(instance.ID)) > 0)
	})
}

// duplicate reports whether another cell has the better claim to a stateful slot.
func (r *run) duplicate(w *placement.Workload, instance *Actual) bool {
	slot := instance.ID.Slot
	// An anchor that may belong to another revision decides only if the slot has an instance there.
	anchor := w.Anchor(slot)
	if anchor != 0 && (!w.Frozen && !instance.NoVolumes || slices.ContainsFunc(w.Instances, func(i placement.Instance) bool {
		return i.Cell == anchor && i.Slot == slot
	})) {
		return anchor != r.self
	}
	ahead := true
	for _, other := range w.Instances {
		switch {
		case other.Slot != slot:
		case other.Cell == r.self:
			ahead = false
		case ahead || r.Plan.Runs(w.KeyHash, other.Cell, slot):
			return true
		}
	}
	return false
}

// mayMove reports whether a stateful instance may stop so that another cell can start its slot.
func (r *run) mayMove(w *placement.Workload, replicas []placement.Replica, instance *Actual) bool {
	i := slices.IndexFunc(replicas, func(p placement.Replica) bool { return p.Slot == instance.ID.Slot })
	switch {
	case i < 0:
		return false
	case instance.State != Ready:
		return true
	case replicas[i].Idle: // an anchored slot is waiting for its cell, so nothing would take over
		return w.Anchor(instance.ID.Slot) == 0
	}
	return !r.halted(w.KeyHash) && r.startable(w) && r.mayUpdate(w, replicas, &replicas[i])
}

// covered reports whether the workload has its desired count without a surplus instance. Other surplus instances count
// only if they rank higher, so two never rely on each other.
func (r *run) covered(w *placement.Workload, replicas []placement.Replica, instance *Actual) bool {
	missing := int(w.Spec.Replicas)
	if r.Leaving && len(replicas) > 0 {
		missing = len(replicas)
	}
	for _, replica := range replicas {
		if r.ReadyOld(w.KeyHash, replica.Cell, replica.Slot) {
			missing--
		}
	}
	for _, other := range w.Instances {
		if other.Cell == r.self && other.Slot == instance.ID.Slot {
			break
		}
		if !isWanted(replicas, other.Cell, other.Slot) &&
			(instance.State != Ready || r.ReadyOld(w.KeyHash, other.Cell, other.Slot)) {
			missing--
		}
	}
	return missing <= 0
}

// stopFirst stops an instance before its successor starts. Draining helps only if other replicas take the traffic.
func (r *run) stopFirst(w *placement.Workload, instance *Actual) {
	if w.Spec.Replicas > 1 {
		r.retireServing(w, instance)
	} else {
		r.stop(w, instance)
	}
}

// served reports whether a replica is ready in any revision. A stateful slot may still be on its previous cell.
func (r *run) served(w *placement.Workload, replica *placement.Replica) bool {
	return r.ReadyOld(w.KeyHash, replica.Cell, replica.Slot) ||
		w.Spec.Stateful && slices.ContainsFunc(w.Instances, func(i placement.Instance) bool {
			return i.Slot == replica.Slot && r.ReadyOld(w.KeyHash, i.Cell, i.Slot)
		})
}
