package workloads

import (
	"cmp"
	"iter"
	"slices"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/placement"
)

// record holds the instances of one replica on one cell. For the local cell it may be ahead of the store, and it is
// empty while its key remains to be deleted.
type record struct {
	cell wire.CellID
	slot uint16
	schema.CellEndpoint
	received clock.Instant // when it was last read from the store
	served   uint32        // the generation that last had the clients; see noteServing
	// What the record contributes to its cell's view.
	footprint placement.Footprint
	counted   int
}

func (v *workloadView) searchRecord(cell wire.CellID, slot uint16) (int, bool) {
	return slices.BinarySearchFunc(v.records, 0, func(r *record, _ int) int {
		return cmp.Or(cmp.Compare(r.slot, slot), cmp.Compare(r.cell, cell))
	})
}

// instances returns all instance records of a workload, with their cells.
func (v *workloadView) instances() iter.Seq2[wire.CellID, *schema.EndpointInstance] {
	return instancesIn(v.records)
}

// instancesOf is like instances, for one replica.
func (v *workloadView) instancesOf(slot uint16) iter.Seq2[wire.CellID, *schema.EndpointInstance] {
	return instancesIn(v.recordsOf(slot)) // short enough to be inlined, so that a loop allocates nothing
}

func (v *workloadView) recordsOf(slot uint16) []*record {
	start, _ := v.searchRecord(0, slot)
	end := start
	for end < len(v.records) && v.records[end].slot == slot {
		end++
	}
	return v.records[start:end]
}

func instancesIn(records []*record) iter.Seq2[wire.CellID, *schema.EndpointInstance] {
	return func(yield func(wire.CellID, *schema.EndpointInstance) bool) {
		for _, r := range records {
			for i := range r.Instances {
				if !yield(r.cell, &r.Instances[i]) {
					return
				}
			}
		}
	}
}

// find returns the instance of a revision, or nil.
func (r *record) find(digest uint64) *schema.EndpointInstance {
	if at := slices.IndexFunc(r.Instances, func(i schema.EndpointInstance) bool { return i.Digest == digest }); at >= 0 {
		return &r.Instances[at]
	}
	return nil
}

// noteServing remembers the latest generation that is ready. A restart during a probation stops both revisions, and the later one may
// exit first.
func (r *record) noteServing() {
	var latest uint32
	for i := range r.Instances {
		if instance := &r.Instances[i]; instance.State == schema.EndpointReady && !instance.Failed {
			latest = max(latest, instance.Generation)
		}
	}
	r.served = cmp.Or(latest, r.served)
}

// isSuperseded returns the value of controller.Endpoint.Superseded.
func (v *workloadView) isSuperseded(on wire.CellID, instance *schema.EndpointInstance) bool {
	at, _ := v.searchRecord(on, instance.Slot)
	if instance.State == schema.EndpointStopping {
		return instance.Generation < v.records[at].served
	}
	return instance.State == schema.EndpointReady && v.standsBy(on, instance)
}

// record returns a replica's record on a cell, creating it if necessary.
func (cs *cells) record(view *workloadView, cell wire.CellID, slot uint16) *record {
	at, found := view.searchRecord(cell, slot)
	if !found {
		view.records = slices.Insert(view.records, at, &record{cell: cell, slot: slot})
		cs.get(cell).workloads[view]++
	}
	return view.records[at]
}

// dropRecord removes an empty record.
func (cs *cells) dropRecord(view *workloadView, r *record) {
	at, _ := view.searchRecord(r.cell, r.slot)
	view.records = slices.Delete(view.records, at, at+1)
	workloads := cs.get(r.cell).workloads
	workloads[view]--
	if workloads[view] == 0 {
		delete(workloads, view)
	}
}

// account updates a changed record's share of its cell's allocation and instance count.
func (cs *cells) account(r *record) {
	c, footprint := cs.get(r.cell), placement.FootprintOf(r.Instances)
	// refreshCells passes these on to the workloads that look for room. One change can both free and take resources.
	if !footprint.Covers(&r.footprint) {
		cs.freed = true
	}
	if !r.footprint.Covers(&footprint) {
		cs.filled = true
	}

	c.Allocated.Remove(&r.footprint)
	c.Allocated.Add(&footprint)
	r.footprint = footprint

	c.instances -= r.counted
	r.counted = 0
	for i := range r.Instances {
		if r.Instances[i].Exists() {
			r.counted++
		}
	}

	c.instances += r.counted
}

// viewEndpoint updates a record from the store after its key has changed.
func (o *Orchestrator) viewEndpoint(key string) {
	cell, workloadKey, slot, ok := schema.SplitEndpoint(key)
	if !ok {
		return
	}

	value, stored := o.host.Value(key)
	if !stored && o.views.all[workloadKey] == nil {
		return
	}

	view := o.views.ensure(workloadKey)
	r := o.cells.record(view, cell, slot)
	o.queue.enqueue(view)
	o.queue.enqueueNeighbours(view)
	self := o.host.Self()

	// While a booting cell is still syncing, it takes in its own records like any others.
	followsRunner := o.runner.adopted && (!self.Booting || self.MayStart)
	if cell == o.self && followsRunner {
		return // only runnerd knows what runs here; if a peer has returned an outdated record, it is published again
	}

	r.CellEndpoint, _ = schema.ParseCellEndpoint(value)
	r.received = o.host.Now()
	r.Instances = slices.DeleteFunc(r.Instances, func(i schema.EndpointInstance) bool { return i.Slot != slot })
	o.cells.account(r)
	r.noteServing()
	loadedFromDisk := o.host.Now() == o.started

	// Instances from before the restart show that this host has a runnerd; see isExpected.
	if cell == o.self && r.counted > 0 && loadedFromDisk {
		o.runner.ranBefore = true
	}
	if len(r.Instances) == 0 {
		o.cells.dropRecord(view, r)
	}
}

// publishRecords publishes the local records of a workload. Until runnerd has listed its instances, those of the
// previous run stay, unless the host has rebooted.
func (sv *supervisor) publishRecords(view *workloadView) {
	if !sv.runner.adopted && !sv.runner.hostIsEmpty() {
		return
	}

	for _, r := range slices.Backward(view.records) { // dropRecord deletes from the slice
		if r.cell != sv.self {
			continue
		}

		key := schema.EndpointKey(sv.self, view.key, r.slot)
		if len(r.Instances) > 0 {
			r.Address = sv.host.Self().Address
			sv.host.Publish(key, schema.AppendCellEndpoint(nil, r.CellEndpoint))
			continue
		}

		sv.host.Publish(key, nil)
		// A booting cell drops the write. The empty record then stays, so that the deletion is tried again.
		if _, stored := sv.host.Value(key); !stored {
			sv.cells.dropRecord(view, r)
		}
	}
}

// isOusted reports whether an instance has lost its volume to a younger one, which its own cell may be unable to say.
func (o *Orchestrator) isOusted(view *workloadView, on wire.CellID, instance *schema.EndpointInstance) bool {
	for cell, other := range view.instancesOf(instance.Slot) {
		if cell != on && other.Exists() && other.Since > instance.Since {
			return o.ownership.dataCell(view, instance.Slot) == cell
		}
	}
	return false
}

// standsBy reports whether an instance runs only in case its ready successor fails its probation. Clients then go to the
// successor, so that it is tested with its full load and they do not alternate between two revisions. That holds even if a later
// update has overtaken the successor.
func (v *workloadView) standsBy(on wire.CellID, instance *schema.EndpointInstance) bool {
	for cell, other := range v.instancesOf(instance.Slot) {
		isSuccessor := instance.Digest != v.digest && other.Digest != instance.Digest && other.Generation > instance.Generation
		works := other.State == schema.EndpointReady && !other.Failed

		// A successor on another cell could become unreachable while the instance is not.
		if cell == on && isSuccessor && works {
			return true
		}
	}

	return false
}

// isReplaced returns the value of api.InstanceInfo.Replaced.
func (v *workloadView) isReplaced(on wire.CellID, instance *schema.EndpointInstance) bool {
	isLeaving := instance.State == schema.EndpointDraining || instance.State == schema.EndpointStopping
	if !isLeaving || instance.Digest == v.digest {
		return v.standsBy(on, instance)
	}

	for cell, other := range v.instancesOf(instance.Slot) {
		if cell == on && other.State == schema.EndpointReady {
			return true
		}
	}
	return false
}

// Endpoints returns the started instances of the workloads with a name, in a deterministic order. They include the
// local ones that a booting cell has not published yet.
func (o *Orchestrator) Endpoints(name string) (list []controller.Endpoint) {
	for _, kind := range workloadKinds {
		view := o.views.all[kind+name]
		if view == nil {
			continue
		}

		for cell, instance := range view.instances() {
			if !instance.Exists() {
				continue
			}

			e := controller.Endpoint{EndpointInstance: *instance, Cell: cell, Spec: o.views.specOf(view, instance.Digest)}
			e.Ousted = e.Spec != nil && len(e.Spec.Volumes) > 0 && o.isOusted(view, cell, instance)
			e.Superseded = view.isSuperseded(cell, instance)

			// Clients must not be sent to an instance that has lost its volume. One that drains or stops would get them
			// until its successor is ready.
			isLeaving := e.State == schema.EndpointDraining || e.State == schema.EndpointStopping
			if e.Ousted && (e.State == schema.EndpointReady || isLeaving) {
				e.State = schema.EndpointUnready
			}

			// Deleting a workload deletes its revisions. The ports of an instance that it has left can only be guessed, so that
			// instance is the last resort.
			isLeftOver := e.Spec == nil && instance.Since < o.views.rollout(view).born
			if e.State == schema.EndpointReady && (isLeftOver || view.standsBy(cell, instance)) {
				e.State = schema.EndpointDraining
			}

			list = append(list, e)
		}
	}

	return list
}
