package sim

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/crdt"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/runstate"
)

// wanted is a workload's final desired state.
type wanted struct {
	key           string
	hash          uint64
	spec          *workload.Spec // nil if frozen
	applied       *workload.Spec // differs from spec after a rollback
	dots          uint64
	completed     int
	finished      []string // IDs of the cells of the completed replicas
	finishedSlots []uint16
	stalled       bool // the rollout failed and was not rolled back
	held          bool // the rollout failed and was rolled back
	frozen        bool
}

// wanted lists all workloads in placement order: by descending priority, then ascending key hash.
func (n *Node) wanted() (list []wanted) {
	n.desired().Walk("", func(r crdt.Register) bool {
		if !schema.IsWorkload(r.Name()) || r.Absent() {
			return true
		}

		one := wanted{key: string(r.Name()), hash: r.KeyHash()}
		value, dots, single := prevailing(r)
		if single && len(value) == 0 {
			return true // a deletion has won against an edit
		}

		spec := n.world.sharedSpec(value)
		one.frozen = !single || spec == nil
		if !one.frozen {
			one.spec, one.applied, one.dots = spec, spec, dots
			one.readRollout(n)
		}

		list = append(list, one)
		return true
	})

	slices.SortFunc(list, func(a, b wanted) int { return a.compare(&b) })
	return list
}

// sharedSpec decodes a spec once for all checkers, which must not modify it. It returns nil for an invalid value.
func (w *World) sharedSpec(value []byte) *workload.Spec {
	if spec, isKnown := w.specs[string(value)]; isKnown {
		return spec
	}

	spec, err := workload.Decode(value)
	if err != nil {
		return nil
	}
	w.specs[string(value)] = spec
	return spec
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

// isGood reports whether the revision of a spec has been recorded as good.
func isGood(store *crdt.Store, key string, spec *workload.Spec) bool {
	register, found := store.Get([]byte(schema.RolloutKey(schema.WorkloadName(key), schema.RolloutGood)))
	if !found {
		return false
	}
	_, value, _ := register.Latest()
	good, err := workload.Decode(value)
	return err == nil && good.InstanceDigest() == spec.InstanceDigest()
}

// goodOf returns the rollback target of a spec that enables rollback, if there is one.
func (n *Node) goodOf(key string, spec *workload.Spec) *workload.Spec {
	register, found := n.cell.Store().Get([]byte(schema.RolloutKey(schema.WorkloadName(key), schema.RolloutGood)))
	if !found || !spec.Update.AutoRollback {
		return nil
	}

	_, value, _ := register.Latest()
	good, err := workload.Decode(value)
	if err == nil && n.world.signing.isRequired && good.InstanceDigest() != spec.InstanceDigest() {
		good = n.terminal().signedRollback(key)
	}
	if err != nil || good == nil || workload.CheckKey(key, good) != nil || good.InstanceDigest() == spec.InstanceDigest() {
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
			one := known[i.key]
			desired := one != nil && (one.frozen || i.id.KeyHash == one.hash)
			if !desired && !w.exempt(n.reportsLostSpec(i.key), "EXEC-1, only a signed deletion stops an instance") {
				return fmt.Errorf("n%d runs %s, which is not desired", n.Index, i.key)
			}
		}
	}

	for i := range list {
		if one := &list[i]; !w.exempt(one.frozen, "EXEC-1, the workload is frozen") {
			if err := w.placedKey(one); err != nil {
				return err
			}
		}
	}

	return nil
}

// readRollout applies the recorded rollout failure and completions.
func (a *wanted) readRollout(n *Node) {
	store, name := n.cell.Store(), schema.WorkloadName(a.key)
	if register, found := store.Get([]byte(schema.RolloutKey(name, schema.RolloutFailed))); found {
		for raw := register.Entries(); len(raw) > 0; {
			var value []byte
			_, value, raw, _ = wire.NextEntry(raw)
			verdict, _ := schema.ParseRolloutFailure(value)
			outdated := verdict.Kind != schema.FailedToPlace && isGood(store, a.key, a.spec)
			if verdict.Dots == a.dots && !outdated {
				a.stalled = true
			}
		}
	}

	if good := n.goodOf(a.key, a.spec); a.stalled && good != nil {
		if !good.EveryCell && !a.spec.EveryCell {
			good.Replicas = a.spec.Replicas
		}
		a.spec, a.stalled, a.held = good, false, true
	}

	if a.spec.Restart == workload.RestartAlways {
		return
	}

	prefix := schema.RolloutKey(name, schema.RolloutDone)
	store.Walk(prefix, func(r crdt.Register) bool {
		_, value, _ := r.Latest()
		done, _ := schema.ParseCellEndpoint(value)
		if len(done.Instances) == 0 {
			return true
		}

		run := done.Instances[0]
		desiredSlot := run.Slot < a.spec.Replicas || a.spec.EveryCell
		if run.Finished && run.Digest == a.spec.InstanceDigest() && desiredSlot {
			a.completed++
			a.finished = append(a.finished, done.Cell.String())
			a.finishedSlots = append(a.finishedSlots, run.Slot)
		}

		return true
	})
}

// placedKey checks one workload. Misplaced or outdated instances may remain only in place of missing replicas.
func (w *World) placedKey(one *wanted) error {
	spec := one.spec

	// A program that works has no excuse for hanging, although that stalls its rollout.
	isStarting := slices.ContainsFunc(w.instancesOf(one.hash), func(i *instance) bool {
		return i.state == runstate.Starting && i.id.Digest == spec.InstanceDigest()
	})
	isBroken := !works(spec.Image) && !finishes(spec)
	isBad := isBroken || (one.stalled && !isStarting)

	switch {
	case w.exempt(isBad, "EXEC-1, the update is bad (see PROGRESS)"):
		return nil
	case w.exempt(len(spec.DependsOn) > 0 && !one.held && !w.hasStarted(one), "EXEC-1, a dependency is unmet"):
		return nil
	case spec.Schedule != "":
		return w.runsOnSchedule(one)
	case spec.EveryCell:
		return w.placedEverywhere(one)
	}

	digest, right, other := spec.InstanceDigest(), 0, 0
	isStranded := false // a right instance is on a machine that it would leave if it could
	for _, n := range w.nodes {
		ok, why := n.offers(spec)
		mayStay := ok || why == "policy" // policy is checked only at start
		for _, i := range n.host.sorted() {
			switch {
			case i.id.KeyHash != one.hash || i.state == runstate.Exited:
			case i.id.Digest == digest && i.state == runstate.Ready && mayStay:
				right++
				isStranded = isStranded || !n.takesWork()
			case works(i.runs.Image):
				other++
			}
		}
	}

	// A stranded instance may be surplus, and serve only because a desired replica is broken and has no place for a successor.
	replicas := int(spec.Replicas)
	hasLeftovers := right == replicas && len(w.instancesOf(one.hash)) > replicas+one.completed
	if w.exempt(hasLeftovers && isStranded, "EXEC-1, a stranded instance serves in place of a broken one") {
		hasLeftovers = false
	}
	if right+other > replicas || hasLeftovers {
		return fmt.Errorf("%s: %d of %d instances ready, %d others", one.key, right, replicas, other)
	}
	if right+one.completed >= replicas {
		return nil
	}

	for _, n := range w.nodes {
		if n.couldRun(one) {
			return fmt.Errorf("%s: %d of %d instances ready, and n%d could run one", one.key, right, replicas, n.Index)
		}
	}

	return nil
}

// hasStarted reports whether the desired revision has an instance, or the workload on which it depends is ready.
func (w *World) hasStarted(one *wanted) bool {
	for _, other := range w.firstUp().wanted() {
		awaited := schema.WorkloadName(other.key) == one.spec.DependsOn[0].Name
		relevant := awaited || other.key == one.key
		if relevant && !other.frozen && slices.ContainsFunc(w.instancesOf(other.hash), func(i *instance) bool {
			return i.id.Digest == other.spec.InstanceDigest() && i.state == runstate.Ready
		}) {
			return true
		}
	}

	return false
}

// placedEverywhere checks a workload with one replica per cell.
func (w *World) placedEverywhere(one *wanted) error {
	for _, n := range w.nodes {
		here := slices.DeleteFunc(n.host.sorted(), func(i *instance) bool { return i.id.KeyHash != one.hash || i.state == runstate.Exited })
		if len(here) > 1 {
			return fmt.Errorf("%s: n%d has %d instances", one.key, n.Index, len(here))
		}
		if n.couldRun(one) {
			return fmt.Errorf("%s: n%d could run an instance", one.key, n.Index)
		}
	}

	return nil
}

func (w *World) firstUp() *Node { return w.nodes[slices.IndexFunc(w.nodes, (*Node).Up)] }

// runsRival reports whether the machine runs a workload that must not share it with another.
func (n *Node) runsRival(key string, spec *workload.Spec) bool {
	return slices.ContainsFunc(n.wanted(), func(other wanted) bool {
		avoided := slices.Contains(spec.Avoid, schema.WorkloadName(other.key))
		// The spec of a workload in conflict is not known here.
		mayAvoidUs := other.key != key && (other.frozen || slices.Contains(other.spec.Avoid, schema.WorkloadName(key)))
		rival := avoided || mayAvoidUs
		return rival && slices.Contains(n.Running(), other.key)
	})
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
// anything else.
func (n *Node) couldRun(one *wanted) bool {
	spec := one.spec
	if ok, _ := n.offers(spec); !ok || !n.takesWork() || n.runsRival(one.key, spec) {
		return false
	}
	if n.world.exempt(spec.NoFailover && n.awaitsCell(one), "EXEC-1, pinned to a cell that no longer exists") {
		return false
	}
	if !spec.Oversubscribe && !spec.Job && slices.Contains(one.finished, n.ID().String()) {
		return false // the completed run is this machine's replica
	}

	var outdated *instance
	for _, i := range n.host.sorted() {
		switch {
		case i.id.KeyHash != one.hash:
		case i.state == runstate.Exited && spec.Job:
		case i.id.Digest != spec.InstanceDigest():
			outdated = i
		case !spec.Oversubscribe:
			return i.state != runstate.Ready
		}
	}

	if len(spec.Volumes) > 0 && !n.volumesAllow(one, outdated) {
		return false
	}

	return n.room(spec, func(i *instance) bool {
		return i != outdated && i.state != runstate.Exited
	}) == nil && !n.awaitsVolume(one.key)
}

// volumesAllow reports whether the volumes let the machine update an outdated instance or, if that is nil, start a replica.
func (n *Node) volumesAllow(one *wanted, outdated *instance) bool {
	if outdated == nil {
		return n.ownsMissingSlot(one)
	}
	// A replica that has data and does not serve uses up max_unavailable.
	return n.mayUseVolumes(one, outdated.id.Slot) && !n.world.exempt(n.hasReplicaDown(one), "EXEC-1, a replica with data is down")
}

// awaitsVolume reports whether the machine holds room for a replica of another workload, whose volume is not available
// and which suits no other machine.
func (n *Node) awaitsVolume(except string) bool {
	for _, other := range n.wanted() {
		if other.key == except || other.frozen || len(other.spec.Volumes) == 0 {
			continue
		}

		suitsAnother := slices.ContainsFunc(n.world.nodes, func(m *Node) bool {
			ok, _ := m.offers(other.spec)
			available := m.takesWork() && !m.disk.full
			return ok && m != n && available
		})

		for _, r := range announced(n, other.key)[n.ID()] {
			waits := r.State == schema.EndpointReserved && !servesVolume(n, other.spec.VolumeGroup(other.key, r.Slot))
			mayMove := suitsAnother && r.Digest == other.spec.InstanceDigest()
			if n.world.exempt(waits && !mayMove, "EXEC-1, room is kept for a replica that suits no other cell") {
				return true
			}
		}
	}

	return false
}

func (n *Node) takesWork() bool { return n.cell != nil && !slices.Contains(drains(n), n.ID()) }

// awaitsCell reports whether a replica is pinned to a cell that is down.
func (n *Node) awaitsCell(one *wanted) bool {
	w := n.world
	isDown := func(id wire.CellID) bool {
		return !slices.ContainsFunc(w.nodes, func(other *Node) bool { return other.ID() == id && other.Up() })
	}

	if one.spec.NoFailover && one.spec.Schedule != "" { // a run may be assigned to any cell that is known
		return w.lostCells || slices.ContainsFunc(w.nodes, func(other *Node) bool { return !other.Up() })
	}

	for id, records := range announced(n, one.key) {
		isActive := func(i schema.EndpointInstance) bool { return i.State != schema.EndpointStopped && !i.Finished }
		if one.spec.NoFailover && isDown(id) && slices.ContainsFunc(records, isActive) {
			return true
		}
	}

	for slot := range one.spec.Replicas {
		if owner := w.volumeOf(one.key, one.spec, slot).owner; owner != 0 && isDown(owner) {
			return true
		}
	}

	return false
}

// ownsMissingSlot reports whether an unfinished slot has no instance, and has its data on this machine or nowhere.
func (n *Node) ownsMissingSlot(one *wanted) bool {
	instances := n.world.instancesOf(one.hash)
	for slot := range one.spec.Replicas {
		missing := !slices.ContainsFunc(instances, func(i *instance) bool { return i.id.Slot == slot })
		hasFinished := slices.Contains(one.finishedSlots, slot)
		if missing && !hasFinished && n.mayUseVolumes(one, slot) {
			return true
		}
	}
	return false
}

// mayUseVolumes reports whether the data of a slot is available on this machine, or exists nowhere.
func (n *Node) mayUseVolumes(one *wanted, slot uint16) bool {
	w, h := n.world, n.world.volumeOf(one.key, one.spec, slot)
	switch {
	case h.owner == 0:
		mayWait := w.mayBeUnavailable(h) || one.spec.Group != ""
		return !w.exempt(mayWait, "EXEC-1, a new volume needs the other cells, and room for its whole group")
	case h.owner != n.ID():
		return false
	}

	return servesVolume(n, one.spec.VolumeGroup(one.key, slot)) || !w.exempt(w.mayBeUnavailable(h), "EXEC-1, the volume is not available")
}

// hasReplicaDown reports whether a slot does not serve, although it has used its volumes or is expected to.
func (n *Node) hasReplicaDown(one *wanted) bool {
	instances := n.world.instancesOf(one.hash)
	for slot := range one.spec.Replicas {
		if slices.ContainsFunc(instances, func(i *instance) bool { return i.id.Slot == slot && i.state == runstate.Ready }) {
			continue
		}

		key := schema.RolloutKey(schema.WorkloadName(one.key), fmt.Sprintf("%s%016x", schema.RolloutDone, slot))
		archived, found := n.cell.Store().Get([]byte(key))
		hasRun := found && !archived.Absent()
		awaitsVolume := slices.ContainsFunc(n.world.nodes, func(other *Node) bool { return other.Up() && reserves(other, one.key, slot) })
		if hasRun || awaitsVolume || n.world.volumeOf(one.key, one.spec, slot).owner != 0 {
			return true
		}
	}

	return false
}

// room returns an error if spec does not fit beside the counted instances. A machine that has shrunk still has room
// for a spec that does not request the resource which is short.
func (n *Node) room(spec *workload.Spec, counts func(*instance) bool) error {
	requests := func(s *workload.Spec) [4]uint32 {
		return [4]uint32{s.Reserved().CPUMillicores, s.Reserved().MemoryMiB, s.DiskMiB, 1}
	}
	asked := requests(spec)
	used := asked
	for _, i := range n.host.sorted() {
		if !counts(i) {
			continue
		}
		if n.host.portsCollide(i.runs, spec) {
			return fmt.Errorf("n%d: %s is using the port", n.Index, i.key)
		}

		for at, amount := range requests(i.runs) {
			used[at] += amount
		}
	}

	limit := n.machine.capacity()
	for at, most := range [4]uint32{limit.CPUMillicores, limit.MemoryMiB, limit.DiskMiB, limit.InstancesMax} {
		if most != 0 && asked[at] != 0 && used[at] > most {
			return fmt.Errorf("n%d would use %d %s, but its capacity is %d", n.Index, used[at],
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
			if !n.activeInCluster() {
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
	n.desired().Walk(schema.PrefixCell, func(r crdt.Register) bool {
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

	n.terminal().setDrain(id, 0, func(r cell.Response) {
		if r.Status != api.OK {
			w.Tracef("n%d uncordon %v: %d %s", n.Index, id, r.Status, r.Text)
		}
	})
}

// reportsLostSpec reports whether a machine whose disk was restored raises the alarm that a workload has no signed spec.
// That disk may have had the only copy.
func (n *Node) reportsLostSpec(key string) bool {
	if !n.Up() || !n.wasRestored {
		return false
	}

	return slices.ContainsFunc(n.status().Alarms, func(a api.Alarm) bool {
		return a.Code == api.AlarmWorkloadUnsigned && a.Workload == key
	})
}
