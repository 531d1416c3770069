package sim

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/crdt"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/reconcile"
	"colloid.net/workload"
)

// wanted is a workload's final desired state.
type wanted struct {
	key       string
	hash      uint64
	spec      *workload.Spec // nil if frozen
	applied   *workload.Spec // differs from spec after a rollback
	dots      uint64
	completed int
	finished  []string // IDs of the cells of the completed replicas
	stalled   bool     // the rollout failed and was not rolled back
	frozen    bool
}

// wanted lists all workloads in placement order: by descending priority, then ascending key hash.
func (n *Node) wanted() (list []wanted) {
	store := n.cell.Store()
	store.Walk("", func(r crdt.Register) bool {
		if !schema.IsWorkload(r.Name()) || r.Absent() {
			return true
		}
		one := wanted{key: string(r.Name()), hash: r.KeyHash()}
		value, single := r.Live()
		spec, err := workload.Decode(value)
		if one.frozen = !single || err != nil; !one.frozen {
			one.spec, one.applied, one.dots = spec, spec, r.DotDigest()
			one.readRollout(store)
		}
		list = append(list, one)
		return true
	})
	slices.SortFunc(list, func(a, b wanted) int { return a.compare(&b) })
	return list
}

func (a *wanted) compare(b *wanted) int {
	return cmp.Or(cmp.Compare(b.priority(), a.priority()), cmp.Compare(a.hash, b.hash))
}

func (a *wanted) priority() int8 {
	if a.spec == nil {
		return 0
	}
	return a.spec.Priority
}

// goodOf returns the rollback target of a spec that enables rollback, if there is one.
func goodOf(store *crdt.Store, key string, spec *workload.Spec) *workload.Spec {
	register, found := store.Get([]byte(schema.RolloutKey(schema.WorkloadName(key), schema.RolloutGood)))
	if !found || !spec.Update.AutoRollback {
		return nil
	}
	_, value, _ := register.Latest()
	good, err := workload.Decode(value)
	if err != nil || workload.CheckKey(key, good) != nil || good.InstanceDigest() == spec.InstanceDigest() {
		return nil
	}
	return good
}

// placed returns an error unless exactly the desired instances run. It does not consult the cells' plans: each instance
// must be on an eligible machine with capacity, and a replica may be missing only if no machine could take it.
func (w *World) placed() error {
	list := w.nodes[0].wanted()
	known := make(map[string]*wanted)
	for i := range list {
		known[list[i].key] = &list[i]
	}
	for _, n := range w.nodes {
		for _, i := range n.host.sorted() {
			if one := known[i.key]; one == nil || !one.frozen && i.id.KeyHash != one.hash {
				return fmt.Errorf("n%d runs %s, which is not desired", n.Index, i.key)
			}
		}
	}
	for i := range list {
		if one := &list[i]; !one.frozen {
			if err := w.placedKey(list, one); err != nil {
				return err
			}
		}
	}
	return nil
}

// readRollout applies the recorded rollout failure and completions.
func (a *wanted) readRollout(store *crdt.Store) {
	name := schema.WorkloadName(a.key)
	if register, found := store.Get([]byte(schema.RolloutKey(name, schema.RolloutFailed))); found {
		for raw := register.Entries(); len(raw) > 0; {
			var value []byte
			_, value, raw, _ = wire.NextEntry(raw)
			verdict, _ := schema.ParseRolloutFailure(value)
			a.stalled = a.stalled || verdict.Dots == a.dots
		}
	}
	if good := goodOf(store, a.key, a.spec); a.stalled && good != nil {
		a.spec, a.stalled = good, false
	}
	if a.spec.Restart == workload.RestartAlways {
		return
	}
	prefix := schema.RolloutKey(name, schema.RolloutDone)
	store.Walk(prefix, func(r crdt.Register) bool {
		_, value, _ := r.Latest()
		if done, _ := schema.ParseCellEndpoint(value); len(done.Instances) > 0 && done.Instances[0].Digest == a.spec.InstanceDigest() {
			a.completed += len(done.Instances)
			a.finished = append(a.finished, string(r.Name()[len(prefix):]))
		}
		return true
	})
}

// placedKey checks one workload. Misplaced or outdated instances may remain only in place of missing replicas.
func (w *World) placedKey(list []wanted, one *wanted) error {
	spec := one.spec
	if !works(spec.Image) || one.stalled {
		return nil // the outcome depends on when the rollout failed
	}
	digest, right, other := spec.InstanceDigest(), 0, 0
	for _, n := range w.nodes {
		ok, why := n.machine.offers(spec)
		for _, i := range n.host.sorted() {
			switch {
			case i.id.KeyHash != one.hash || i.state == reconcile.Exited:
			case i.id.Digest == digest && i.state == reconcile.Ready && (ok || why == "policy"): // checked only at start
				right++
			case works(i.runs.Image):
				other++
			}
		}
	}
	replicas := int(spec.Replicas)
	if right+other > replicas || right == replicas && len(w.instancesOf(one.hash)) > replicas+one.completed {
		return fmt.Errorf("%s: %d of %d instances ready, %d others", one.key, right, replicas, other)
	}
	if right+one.completed >= replicas {
		return nil
	}
	for _, n := range w.nodes {
		if n.couldRun(list, one) {
			return fmt.Errorf("%s: %d of %d instances ready, and n%d could run one", one.key, right, replicas, n.Index)
		}
	}
	return nil
}

func (w *World) instancesOf(hash uint64) (list []*instance) {
	for _, n := range w.nodes {
		for _, i := range n.host.sorted() {
			if i.id.KeyHash == hash {
				list = append(list, i)
			}
		}
	}
	return list
}

// couldRun reports whether the machine could start a missing replica, or update an outdated one, without stopping
// anything of the same or a higher priority.
func (n *Node) couldRun(list []wanted, one *wanted) bool {
	spec := one.spec
	if ok, _ := n.machine.offers(spec); !ok || len(spec.Volumes) > 0 && !n.ownsMissingSlot(one) {
		return false
	}
	if !spec.Oversubscribe && slices.Contains(one.finished, n.ID().String()) {
		return false // the completed run is this machine's replica
	}
	if n.awaitsUpdate(list) {
		return false
	}
	var outdated *instance
	for _, i := range n.host.sorted() {
		switch {
		case i.id.KeyHash != one.hash:
		case i.id.Digest != spec.InstanceDigest():
			outdated = i
		case !spec.Oversubscribe:
			return i.state != reconcile.Ready
		}
	}
	if outdated != nil && len(spec.Volumes) > 0 && n.lostSlot(one) {
		return false // the lost replica uses up max_unavailable
	}
	return n.room(spec, func(i *instance) bool {
		at := slices.IndexFunc(list, func(other wanted) bool { return other.hash == i.id.KeyHash })
		return i != outdated && i.state != reconcile.Exited &&
			(at < 0 || list[at].frozen || list[at].priority() >= one.priority() || len(list[at].spec.Volumes) > 0)
	}) == nil
}

// awaitsUpdate reports whether the machine keeps resources free so that a stalled update can resume on it.
func (n *Node) awaitsUpdate(list []wanted) bool {
	return slices.ContainsFunc(list, func(one wanted) bool {
		if !one.stalled {
			return false
		}
		ok, _ := n.machine.offers(one.spec)
		instances := n.host.sorted()
		if one.spec.Stateful { // the slot may have to move here
			instances = n.world.instancesOf(one.hash)
		}
		return ok && slices.ContainsFunc(instances, func(i *instance) bool {
			return i.id.KeyHash == one.hash && i.id.Digest != one.spec.InstanceDigest()
		})
	})
}

// ownsMissingSlot reports whether a slot has no instance, and has its data on this machine or nowhere.
func (n *Node) ownsMissingSlot(one *wanted) bool {
	for slot := range one.spec.Replicas {
		if owner, found := n.ownerOf(one, slot); found && owner != n.ID() {
			continue
		}
		if !slices.ContainsFunc(n.world.instancesOf(one.hash), func(i *instance) bool { return i.id.Slot == slot }) {
			return true
		}
	}
	return false
}

// lostSlot reports whether a slot's data was on a cell that no longer exists.
func (n *Node) lostSlot(one *wanted) bool {
	for slot := range one.spec.Replicas {
		owner, _ := n.ownerOf(one, slot)
		if owner != 0 && !slices.ContainsFunc(n.world.nodes, func(other *Node) bool { return other.ID() == owner }) {
			return true
		}
	}
	return false
}

// ownerOf returns the cell in a slot's owner record, or 0 if the record names none.
func (n *Node) ownerOf(one *wanted, slot uint16) (owner wire.CellID, found bool) {
	key := schema.RolloutKey(schema.WorkloadName(one.key), fmt.Sprintf("%s%016x", schema.RolloutOwner, slot))
	register, found := n.cell.Store().Get([]byte(key))
	if found {
		value, _ := register.Live()
		if owners, _ := schema.ParseAssignments(value); len(owners) > 0 {
			owner = owners[0].To
		}
	}
	return owner, found
}

// room returns an error if spec does not fit beside the counted instances.
func (n *Node) room(spec *workload.Spec, counts func(*instance) bool) error {
	limit := n.machine.capacity()
	var used [4]uint64
	ask := func(s *workload.Spec, one uint64) {
		used[0] += uint64(s.CPUMillicores)
		used[1] += uint64(s.MemoryMiB)
		used[2] += uint64(s.DiskMiB)
		used[3] += one
	}
	var others []*instance
	for _, i := range n.host.sorted() {
		if !counts(i) {
			continue
		}
		ask(i.runs, 1)
		if portsCollide(i.runs, spec) {
			return fmt.Errorf("n%d: a port of %s is taken", n.Index, i.key)
		}
		for _, other := range others {
			if portsCollide(i.runs, other.runs) {
				return fmt.Errorf("n%d: %s and %s use the same port", n.Index, i.key, other.key)
			}
		}
		others = append(others, i)
	}
	if len(spec.Image) > 0 {
		ask(spec, 1)
	}
	for at, most := range [4]uint32{limit.CPUMillicores, limit.MemoryMiB, limit.DiskMiB, limit.InstancesMax} {
		if most != 0 && used[at] > uint64(most) {
			return fmt.Errorf("n%d uses %d %s, but its capacity is %d", n.Index, used[at],
				[4]string{"millicores", "MiB of memory", "MiB of disk", "instances"}[at], most)
		}
	}
	return nil
}

// uncordonAll cancels all drains, retrying until none is left.
func (w *World) uncordonAll() {
	const often, calls = 5 * time.Second, 60
	var look func(left int)
	look = func(left int) {
		for _, n := range w.nodes {
			if n.cell == nil || n.paused || n.cell.Phase() != cell.Active || n.cell.ClusterID() != w.cluster {
				continue
			}
			for _, id := range drains(n) {
				w.uncordon(n, id)
			}
			break
		}
		if left > 0 {
			w.After(often, func() { look(left - 1) })
		}
	}
	look(calls)
}

// drains returns the cells that n knows to be drained.
func drains(n *Node) (ids []wire.CellID) {
	n.cell.Store().Walk(schema.PrefixCell, func(r crdt.Register) bool {
		if id, ok := schema.SplitDrain(string(r.Name())); ok && !r.Absent() {
			ids = append(ids, id)
		}
		return true
	})
	slices.Sort(ids)
	return ids
}

// uncordon cancels a drain.
func (w *World) uncordon(n *Node, id wire.CellID) {
	for _, other := range w.nodes {
		if other.ID() == id {
			delete(w.drained, other.Index)
		}
	}
	n.Command(drainRequest(id, 0), func(r cell.Response) {
		if r.Status != api.OK {
			w.Tracef("n%d uncordon %v: %d %s", n.Index, id, r.Status, r.Text)
		}
	})
}
