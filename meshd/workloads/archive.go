package workloads

import (
	"cmp"
	"iter"
	"maps"
	"net/netip"
	"slices"
	"time"

	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// writeAheadWait is how long peers get to learn that a revision is about to use a replica's volumes.
const writeAheadWait = 200 * time.Millisecond

// inArchive takes the place of the cell in a call of isStale for an archived record.
const inArchive wire.CellID = 0

// archive keeps the facts about a replica that must outlive its cell's records: that it has finished, which
// revision has written to its volumes, and that scaling down has removed it.
type archive struct {
	*localCell
	views *views
	cells *cells
	queue *queue
}

// outranksArchived reports whether a record should be archived in place of other, which may be nil.
func outranksArchived(i *schema.EndpointInstance, other *schema.CellEndpoint) bool {
	if other == nil {
		return true
	}

	// Within a generation, the record that has come furthest wins. A removal mark has the generation with which the
	// next replica begins, so it yields to any record of that replica.
	progress := func(i *schema.EndpointInstance) int {
		switch {
		case i.Removed:
			return -1
		case i.Finished && i.ExitCode == 0:
			return 3
		case i.Finished:
			return 2
		case i.Proven:
			return 1
		}

		return 0
	}

	known := &other.Instances[0]
	return cmp.Or(
		cmp.Compare(i.Generation, known.Generation),
		cmp.Compare(progress(i), progress(known)),
		cmp.Compare(i.Stops, known.Stops),
	) > 0
}

// entry returns the key and value that archive a local instance. The value is nil if the archive has a better one.
func (a *archive) entry(view *workloadView, instance *schema.EndpointInstance) (key string, value []byte) {
	id := uint64(instance.Slot)
	if view.spec.EveryCell {
		// With "replicas all", the cell identifies the replica.
		id = uint64(a.self)
	}

	known := a.views.rollout(view).done[id]
	if known != nil && !a.isStale(view, inArchive, &known.Instances[0]) && !outranksArchived(instance, known) {
		return "", nil
	}

	// An archived record means that its revision has taken over the replica. writeAhead archives an instance before it
	// starts, so the flags may not show that yet.
	copied := *instance
	copied.Current = true
	copied.Replaces = false

	// It stands for no process, so it holds nothing.
	copied.State = schema.EndpointStopped
	copied.Pod, copied.Ports, copied.Holds = netip.Addr{}, nil, schema.Resources{}
	copied.Fetch = schema.Fetch{}
	copied.Deadline = 0
	copied.Edit, copied.TakesNoEdits = 0, false

	// If the instance was adopted from a deleted workload of this name, the copy must not count as stale.
	copied.Since = max(copied.Since, a.views.rollout(view).born)
	return schema.RolloutKey(view.name, schema.RolloutDone+hex64(id)),
		schema.AppendCellEndpoint(nil, schema.CellEndpoint{Cell: a.self, Instances: []schema.EndpointInstance{copied}})
}

// withoutVolumes is a value for the hasVolumes argument of keep.
const withoutVolumes = false

// keep archives a local instance that has finished, or whose revision has taken over a replica with volumes.
func (a *archive) keep(view *workloadView, instance *schema.EndpointInstance, hasVolumes bool) {
	tookOver := hasVolumes && instance.Current
	lasting := instance.Finished || tookOver
	if !lasting || a.isStale(view, a.self, instance) {
		return
	}
	if key, value := a.entry(view, instance); value != nil {
		a.host.Publish(key, value)
	}
}

// keepRemovals archives the end of the replicas that scaling down has removed. One cell does, to save duplicate writes.
func (a *archive) keepRemovals(view *workloadView) {
	if live := a.cells.cluster.Live; len(live) == 0 || live[0].ID != a.self {
		return
	}
	for _, mark := range view.plan.Removals {
		mark.Since = max(mark.Since, a.views.rollout(view).born)
		value := schema.AppendCellEndpoint(nil, schema.CellEndpoint{Instances: []schema.EndpointInstance{mark}})
		a.host.Publish(schema.RolloutKey(view.name, schema.RolloutDone+hex64(uint64(mark.Slot))), value)
	}
}

// writeAhead records durably that a new revision is about to use a replica's volumes, and holds up its start until
// then. Otherwise the old revision could be restored after a power loss, on data that the new one has converted.
func (a *archive) writeAhead(view *workloadView, instance *schema.EndpointInstance, l *localInstance) {
	key, value := a.entry(view, instance)
	if value == nil {
		return
	}

	l.unrecorded = true
	a.host.Write(key, value, func(err error) {
		if err != nil {
			// The old revision has stopped, so waiting for the disk would keep the replica down.
			a.host.Log(controller.LevelWarning, "cannot store the new revision of "+view.key+" before it starts: "+err.Error())
			a.host.Publish(key, value)
		}

		l.unrecorded = false
		// A peer needs the record too, because it restores the replica if this cell dies.
		if len(a.cells.cluster.Live) > 1 {
			l.notBefore = a.host.Now().Add(writeAheadWait)
		}
		if a.views.all[view.key] == view { // the view may have been dropped during the write
			a.queue.enqueue(view)
		}
	})
}

// archived returns the archived records of a workload, in a deterministic order.
func (a *archive) archived(view *workloadView) iter.Seq2[wire.CellID, *schema.EndpointInstance] {
	return func(yield func(wire.CellID, *schema.EndpointInstance) bool) {
		done := a.views.rollout(view).done
		if view.spec == nil || len(done) == 0 {
			return
		}

		for _, id := range slices.Sorted(maps.Keys(done)) {
			if !a.isStale(view, inArchive, &done[id].Instances[0]) && !yield(done[id].Cell, &done[id].Instances[0]) {
				return
			}
		}
	}
}

// names reports whether a record or an archived one has a revision, not counting those of an earlier life.
func (a *archive) names(view *workloadView, digest uint64) bool {
	for cell, instance := range view.instances() {
		if instance.Digest == digest && !a.isStale(view, cell, instance) {
			return true
		}
	}

	for _, instance := range a.archived(view) {
		if instance.Digest == digest {
			return true
		}
	}

	return false
}

// isStale reports whether a record was left by a deleted workload of the same name, and says nothing about the present
// one. An instance that still runs on a live cell is adopted instead.
func (a *archive) isStale(view *workloadView, cell wire.CellID, instance *schema.EndpointInstance) bool {
	if instance.Since >= a.views.rollout(view).born {
		return false
	}
	if cell == inArchive || instance.Finished {
		return true
	}
	return cell != a.self && !a.cells.get(cell).Live()
}

// discardStale removes the finished local instances that a deleted workload of the same name has left. It has runnerd
// remove each instance first, and deletes the record in a later call, once the instance is gone.
func (a *archive) discardStale(view *workloadView) {
	wasRecreated := a.views.rollout(view).born != 0
	if !wasRecreated || !a.cells.mode.authoritative {
		return
	}

	for _, r := range view.records {
		if r.cell != a.self {
			continue
		}

		r.Instances = slices.DeleteFunc(r.Instances, func(i schema.EndpointInstance) bool {
			l := view.localOf(i.Slot, i.Digest)
			if !a.isStale(view, r.cell, &i) {
				return false
			}
			if l.exists() {
				l.stopping = true
				return false
			}

			return true
		})

		a.cells.account(r)
	}
}
