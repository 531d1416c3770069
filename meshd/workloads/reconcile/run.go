package reconcile

import (
	"cmp"
	"slices"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/workloads/placement"
	"colloid.net/workload"
)

// run is one evaluation of an Input.
type run struct {
	*Reconciler
	*Input
	now clock.Instant
}

// walk visits every desired or running workload in key hash order.
func (r *run) walk() {
	rest := r.actual
	for i := range r.Workloads {
		w := &r.Workloads[i]
		if i > 0 && r.Workloads[i-1].KeyHash >= w.KeyHash {
			panic("reconcile: workloads are not sorted by key hash at " + w.Key)
		}
		for len(rest) > 0 && rest[0].ID.KeyHash < w.KeyHash {
			rest = r.visit(nil, rest)
		}
		if len(rest) > 0 && rest[0].ID.KeyHash == w.KeyHash {
			rest = r.visit(w, rest)
			continue
		}
		r.key(w, nil)
	}
	for len(rest) > 0 {
		rest = r.visit(nil, rest)
	}
}

// visit handles the instances of the first key in list and returns the others.
func (r *run) visit(w *placement.Workload, list []*Actual) []*Actual {
	end := 1
	for end < len(list) && list[end].ID.KeyHash == list[0].ID.KeyHash {
		end++
	}
	r.key(w, list[:end])
	return list[end:]
}

// key reconciles one workload and its local instances. The workload is nil if it is deleted or unreadable.
func (r *run) key(w *placement.Workload, instances []*Actual) {
	for _, instance := range instances {
		if _, stop := r.gate(instance.ID.KeyHash, instance.ID.Slot); stop && !instance.NoVolumes || instance.State == Stopping {
			r.stop(w, instance)
		}
	}
	if w == nil || w.Spec == nil || w.Spec.Replicas == 0 {
		if len(instances) > 0 && !r.frozen(instances[0].ID.KeyHash) {
			r.stopAll(w, instances)
		}
		return
	}
	replicas := r.Plan.Of(w.KeyHash)
	wanted := false
	for i := range replicas {
		if replica := &replicas[i]; replica.Cell == r.self {
			wanted = true
			r.slot(w, replicas, replica, inSlot(instances, replica.Slot))
		}
	}
	if !wanted {
		r.prefetchForFailover(w, replicas, instances)
	}
	for _, instance := range instances {
		placed := isWanted(replicas, r.Self, instance.ID.Slot)
		if !placed || instance.ID.Digest != w.Digest { // a smaller revision can get the slot of an evicted one
			r.noteEviction(w, instance)
		}
		if !placed {
			r.leave(w, replicas, instance, inSlot(instances, instance.ID.Slot))
		}
		r.handOver(w, instance)
	}
}

func (r *run) gate(keyHash uint64, slot uint16) (start, stop bool) {
	if r.Gate == nil {
		return true, false
	}
	return r.Gate(keyHash, slot)
}

// mayStop reports whether the plan for a workload is reliable enough to stop its instances.
func (r *run) mayStop(w *placement.Workload) bool {
	return r.Authoritative && !r.HoldStarts && !r.settling(w.KeyHash) && !r.frozen(w.KeyHash)
}

func (r *run) frozen(keyHash uint64) bool { return r.Frozen != nil && r.Frozen(keyHash) }

// inSlot returns the instances of one slot from a list that is sorted by slot.
func inSlot(instances []*Actual, slot uint16) []*Actual {
	start := 0
	for start < len(instances) && instances[start].ID.Slot < slot {
		start++
	}
	end := start
	for end < len(instances) && instances[end].ID.Slot == slot {
		end++
	}
	return instances[start:end]
}

// stopAll immediately stops the instances of a deleted or scaled-to-zero workload.
func (r *run) stopAll(w *placement.Workload, instances []*Actual) {
	if r.settling(instances[0].ID.KeyHash) {
		r.going = append(r.going, instances...)
		return
	}
	if !r.Authoritative {
		return
	}
	for _, instance := range instances {
		r.stop(w, instance)
	}
}

// replaced reports whether every replica placed elsewhere is READY with the desired digest.
func (r *run) replaced(w *placement.Workload, replicas []placement.Replica) bool {
	for i := range replicas {
		replica := &replicas[i]
		if replica.Cell != r.Self && !r.Ready(w.KeyHash, replica.Cell, replica.Slot, w.Digest) {
			return false
		}
	}
	return true
}

// slot reconciles one desired replica with the instances in its slot.
func (r *run) slot(w *placement.Workload, replicas []placement.Replica, mine *placement.Replica,
	instances []*Actual) {
	current := -1
	for i := range instances {
		if instances[i].ID.Digest == w.Digest {
			current = i
		}
	}
	switch {
	case mine.Idle:
		for i, instance := range instances { // the completed instance stays for its logs
			if r.mayStop(w) && (i != current || r.Drained || r.Leaving) {
				r.stop(w, instance)
			}
		}
	case current >= 0:
		r.retire(w, instances, current)
	case len(instances) == 0:
		r.start(w, mine.Slot)
	case r.mayStop(w):
		r.update(w, replicas, mine, instances)
	default:
		r.keepAsItIs(InstanceID{w.KeyHash, mine.Slot, w.Digest})
	}
}

// handOver repeats the start of an instance whose environment runnerd has lost, since it is kept only in memory.
func (r *run) handOver(w *placement.Workload, instance *Actual) {
	if instance.NeedsEnvironment && !slices.Contains(r.going, instance) && (instance.ID.Digest != w.Digest || r.startable(w)) {
		r.again = append(r.again, Action{Kind: Start, ID: instance.ID, Key: w.Key, Spec: instance.Spec})
	}
}

// retire stops the older revisions in a slot once the current one is ready, or if they are not ready themselves.
// After a failed rollout they get the chance to recover.
func (r *run) retire(w *placement.Workload, instances []*Actual, current int) {
	if instances[current].State == Stopping {
		// The instance is desired again but is already stopping. Start it again after it has exited.
		r.going = append(r.going, instances[current])
		return
	}
	if !r.mayStop(w) {
		return
	}
	for i, instance := range instances {
		if i != current && (instances[current].State == Ready || instance.State != Ready &&
			!(r.halted(w.KeyHash) && instance.State.recoverable())) {
			r.retireServing(w, instance)
		}
	}
}

// update replaces a slot's outdated instances when the rollout order allows it.
func (r *run) update(w *placement.Workload, replicas []placement.Replica, mine *placement.Replica,
	instances []*Actual) {
	serves := slices.ContainsFunc(instances, func(a *Actual) bool { return a.State == Ready })
	if r.halted(w.KeyHash) && slices.ContainsFunc(instances, func(a *Actual) bool { return a.State.recoverable() }) {
		r.keepPreparing(w, mine.Slot)
		return
	}
	if serves && !r.mayUpdate(w, replicas, mine) || !r.startable(w) {
		r.keepAsItIs(InstanceID{w.KeyHash, mine.Slot, w.Digest})
		return
	}
	if startsFirst(w) && r.fits(w) && !r.recordFull(w) {
		r.start(w, mine.Slot)
		return
	}
	r.keepAsItIs(InstanceID{w.KeyHash, mine.Slot, w.Digest}) // until the old instance is gone
	if serves && !r.prepared(w, mine.Slot) {
		return
	}
	for _, instance := range instances {
		r.stopFirst(w, instance)
	}
}

// halted reports whether the rollout has failed, in which case older instances are not replaced.
func (r *run) halted(keyHash uint64) bool { return r.Halted != nil && r.Halted(keyHash) }

// startable reports whether the workload's environment is available.
func (r *run) startable(w *placement.Workload) bool { return r.Startable == nil || r.Startable(w) }

// startsFirst reports whether an update can start the new instance before it stops the old one.
func startsFirst(w *placement.Workload) bool {
	for i := range w.Spec.Ports {
		if w.Spec.Ports[i].Host != 0 {
			return false
		}
	}
	return !w.Spec.Stateful && !w.Spec.Job && len(w.Spec.Volumes) == 0
}

// mayUpdate reports whether replacing a ready instance stays within max_unavailable. Lower ranks must be ready at the
// desired digest and higher ranks at any, for at least min_ready.
func (r *run) mayUpdate(w *placement.Workload, replicas []placement.Replica, mine *placement.Replica) bool {
	budget := max(1, int(w.Spec.Update.UnavailableMax))
	for i := range replicas {
		replica := &replicas[i]
		switch {
		case replica.Rank < mine.Rank && !r.Ready(w.KeyHash, replica.Cell, replica.Slot, w.Digest),
			replica.Rank > mine.Rank && !r.served(w, replica):
			budget--
		}
	}
	for _, other := range w.Instances {
		// An updated replica that is down still counts after it has lost its place in the plan, as on a drained cell.
		// The instance in question does not, or announcing its stop would cancel the stop.
		if other.Admitted && len(replicas) < int(w.Spec.Replicas) && !isWanted(replicas, other.Cell, other.Slot) &&
			!r.ReadyOld(w.KeyHash, other.Cell, other.Slot) && (other.Cell != r.self || other.Slot != mine.Slot) {
			budget--
		}
	}
	if budget <= 0 {
		return false
	}
	if w.Spec.Update.MinReadySeconds == 0 || mine.Rank == 0 {
		return true
	}
	open := renew(r.gates, slotID{w.KeyHash, mine.Slot}, r.now, r.round).
		Add(time.Duration(w.Spec.Update.MinReadySeconds) * time.Second)
	if open.Reached(r.now) {
		return true
	}
	r.wake(open)
	return false
}

func (r *run) start(w *placement.Workload, slot uint16) {
	if r.HoldStarts || w.Spec.Stateful && r.Occupied != nil && r.Occupied(w.KeyHash, slot) || !r.startable(w) {
		return
	}
	if start, _ := r.gate(w.KeyHash, slot); !start {
		return
	}
	if len(w.Spec.Volumes) > 0 && w.Anchor(slot) == 0 && r.settling(w.KeyHash) {
		return // the record of an existing owner may arrive just after the spec
	}
	r.starts = append(r.starts, startRequest{w, slot})
}

// stop stops an instance unless it is already stopping.
func (r *run) stop(w *placement.Workload, instance *Actual) {
	r.going = append(r.going, instance)
	if instance.State == Stopping {
		return
	}
	grace := instance.Grace
	if grace == 0 && w != nil && w.Spec != nil {
		grace = time.Duration(w.Spec.StopGraceSeconds) * time.Second
	}
	if grace == 0 {
		grace = GraceDefault
	}
	r.stops = append(r.stops, Action{Kind: Stop, ID: instance.ID, Key: instance.Key, Grace: grace})
}

// emit converts decisions into actions. It omits those sent within RepeatInterval, and starts whose host ports are
// still in use.
func (r *run) emit() {
	slices.SortFunc(r.starts, func(a, b startRequest) int {
		return cmp.Or(cmp.Compare(b.workload.Spec.Priority, a.workload.Spec.Priority),
			cmp.Compare(a.workload.KeyHash, b.workload.KeyHash), cmp.Compare(a.slot, b.slot))
	})
	for _, start := range r.starts {
		w := start.workload
		if !r.displace(w, start.slot) || r.portHeld(w) || r.crowded(w) {
			continue
		}
		r.startingCPU += uint64(w.Spec.CPUMillicores)
		r.startingMemory += uint64(w.Spec.MemoryMiB)
		r.startingCount++
		r.ready = append(r.ready, start)
	}
	for _, action := range r.stops {
		r.ask(action)
	}
	for _, start := range r.ready {
		w := start.workload
		r.ask(Action{Kind: Start, ID: InstanceID{w.KeyHash, start.slot, w.Digest}, Key: w.Key, Spec: w.Encoded})
	}
	for _, action := range r.again {
		r.ask(action)
	}
	r.askPreparations()
}

// portHeld reports whether a stopping instance has one of the workload's host ports, for any protocol.
func (r *run) portHeld(w *placement.Workload) bool {
	return slices.ContainsFunc(r.going, func(instance *Actual) bool { return wantsPortOf(w, instance) })
}

// wantsPortOf reports whether the workload asks for a host port that an instance has.
func wantsPortOf(w *placement.Workload, instance *Actual) bool {
	return slices.ContainsFunc(w.Spec.Ports, func(port workload.Port) bool {
		return port.Host != 0 && slices.Contains(instance.Ports, port.Host)
	})
}

func (r *run) ask(action Action) {
	key := actionID{action.Kind, action.ID}
	m, ok := r.asked[key]
	m.round = r.round
	if repeat := m.since.Add(RepeatInterval); ok && !repeat.Reached(r.now) {
		r.asked[key] = m
		r.wake(repeat)
		return
	}
	m.since = r.now
	r.asked[key] = m
	r.wake(r.now.Add(RepeatInterval))
	r.actions = append(r.actions, action)
}

// isWanted reports whether the plan has the slot on the cell.
func isWanted(replicas []placement.Replica, self wire.CellID, slot uint16) bool {
	for i := range replicas {
		if replicas[i].Cell == self && replicas[i].Slot == slot {
			return true
		}
	}
	return false
}
