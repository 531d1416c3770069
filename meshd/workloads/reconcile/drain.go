package reconcile

import (
	"slices"
	"time"

	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/placement"
)

// Linger is how long a serving instance is published as draining before it is stopped. Endpoint changes reach every
// cell in about a second, so clients have moved on by then.
const Linger = 2 * time.Second

// Draining reports whether an instance is about to stop and must receive no new connections.
func (r *Reconciler) Draining(id InstanceID) bool {
	_, ok := r.draining[id]
	return ok
}

// DrainingChanged returns the sorted instances whose Draining changed in the last Run. It is valid until the next Run.
func (r *Reconciler) DrainingChanged() []InstanceID { return r.drainingChanged }

// retireServing stops an instance that has replacements, after Linger if it is serving.
func (r *run) retireServing(w *placement.Workload, instance *Actual) {
	if instance.State != Ready {
		r.stop(w, instance)
		return
	}
	if !r.Draining(instance.ID) {
		r.drainingChanged = append(r.drainingChanged, instance.ID)
	}
	end := renew(r.draining, instance.ID, r.now, r.round).Add(Linger)
	if end.Reached(r.now) {
		r.stop(w, instance)
		return
	}
	r.going = append(r.going, instance)
	r.wake(end)
}

// endDraining clears the draining state of instances that have stopped or are needed again.
func (r *Reconciler) endDraining() {
	for id, m := range r.draining {
		if m.round != r.round {
			delete(r.draining, id)
			r.drainingChanged = append(r.drainingChanged, id)
		}
	}
	slices.SortFunc(r.drainingChanged, func(a, b InstanceID) int { return a.Compare(b) })
}

// fits reports whether another instance's requests fit on this cell. A capacity of 0 is unlimited.
func (r *run) fits(w *placement.Workload) bool { return r.fitsWithout(w, nil) }

// fitsWithout is like fits but ignores the resources of the given instances.
func (r *run) fitsWithout(w *placement.Workload, gone []*Actual) bool {
	cpu, memory, count := r.startingCPU+uint64(w.Spec.CPUMillicores), r.startingMemory+uint64(w.Spec.MemoryMiB),
		r.startingCount+1
	for _, instance := range r.actual {
		if instance.State != Denied && !slices.Contains(gone, instance) {
			cpu += uint64(instance.CPUMillicores)
			memory += uint64(instance.MemoryMiB)
			count++
		}
	}
	limit := &r.Capacity
	return (limit.CPUMillicores == 0 || w.Spec.CPUMillicores == 0 || cpu <= uint64(limit.CPUMillicores)) &&
		(limit.MemoryMiB == 0 || w.Spec.MemoryMiB == 0 || memory <= uint64(limit.MemoryMiB)) &&
		(limit.InstancesMax == 0 || count <= uint64(limit.InstancesMax))
}

// displace makes room for a start. It removes exited instances, and stops those that the plan evicts once the helper
// has admitted and fetched the new one. It returns false while that answer is outstanding.
func (r *run) displace(w *placement.Workload, slot uint16) bool {
	for _, instance := range r.actual {
		if instance.State == Exited && r.Authoritative && !r.frozen(instance.ID.KeyHash) &&
			(wantsPortOf(w, instance) || !r.fitsWithout(w, r.going)) {
			r.stop(nil, instance)
		}
	}
	for _, y := range r.yields {
		if y.workload.Spec.Priority < w.Spec.Priority {
			if !r.prepared(w, slot) {
				return false
			}
			r.retireServing(y.workload, y.instance)
		}
	}
	return true
}

// yield is an instance that the plan evicts for a higher priority.
type yield struct {
	workload *placement.Workload
	instance *Actual
}

// noteEviction makes starts displace an instance that the plan evicts, or wait until it may be stopped.
func (r *run) noteEviction(w *placement.Workload, instance *Actual) {
	switch {
	case !r.Plan.Evicts(w.KeyHash, r.self, instance.ID.Slot):
	case r.mayStop(w):
		r.yields = append(r.yields, yield{w, instance})
	default:
		r.going = append(r.going, instance)
	}
}

// crowded reports whether a start must wait for a port, or for the resources of instances that are stopping.
// A plan from an incomplete store may not know every local instance, so it is not trusted to fit.
func (r *run) crowded(w *placement.Workload) bool {
	return r.blocked(w) || !r.fits(w) && (len(r.going)+len(r.yields) > 0 || !r.Authoritative) ||
		r.recordFull(w) && len(r.going)+len(r.ready) > 0
}

// recordFull reports whether this cell's endpoint record could not list another instance of the workload.
func (r *run) recordFull(w *placement.Workload) bool {
	count := 0
	for _, instance := range r.actual {
		if instance.ID.KeyHash == w.KeyHash && instance.State != Denied {
			count++
		}
	}
	for _, start := range r.ready {
		if start.workload.KeyHash == w.KeyHash {
			count++
		}
	}
	return count >= schema.EndpointInstancesMax
}
