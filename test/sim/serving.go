package sim

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/workloads/runstate"
)

// noticeWithin is how long a healthy cluster may take to notice that an instance is gone.
const noticeWithin = 15 * time.Second

// service is the ground truth about one workload, taken from the hosts.
type service struct {
	level  int    // the serving count that the cluster has reached and must maintain
	losses []loss // recent enough that some cell may be unaware of them
	write  uint64 // the operator's write to which level applies
}

type loss struct {
	node     *Node
	slot     uint16
	at       time.Duration
	fault    bool
	expected bool // the replica was stopped on a cell that could start its successor
}

type serving struct {
	ids      map[*Node]wire.CellID // as last observed
	services map[uint64]*service   // by key hash
	ready    map[*Node][]*instance
	stopping map[*instance]bool
}

// checkServing verifies that the number of serving instances drops below the desired count only through a fault, an
// explicit request or max_unavailable. It never looks at a cell's plan.
func checkServing() *Checker {
	s := new(serving)
	reset := func(*World) {
		*s = serving{services: map[uint64]*service{}, ready: map[*Node][]*instance{}, stopping: map[*instance]bool{},
			ids: map[*Node]wire.CellID{}}
	}

	return &Checker{Name: "SERVING", Begin: reset, Action: s.judge, Step: func(w *World, n *Node) error {
		s.observe(w, n)
		return nil
	}}
}

// count returns the number of serving replicas, however many instances each of them has.
func (s *serving) count(hash uint64) int {
	slots := map[uint16]bool{}
	for _, list := range s.ready {
		for _, i := range list {
			if i.id.KeyHash == hash && !s.stopping[i] {
				slots[i.id.Slot] = true
			}
		}
	}

	return len(slots)
}

// observe records the instances of a machine that began or ceased to serve.
func (s *serving) observe(w *World, n *Node) {
	if s.ids[n] != n.disk.self { // to the cluster, the former cell has died with its instances
		s.ids[n] = n.disk.self
		for _, i := range s.ready[n] {
			one := s.services[i.id.KeyHash]
			one.losses = append(one.losses, loss{node: n, slot: i.id.Slot, at: w.now, fault: true})
		}
	}

	s.ready[n] = slices.DeleteFunc(s.ready[n], func(i *instance) bool {
		if i.state == runstate.Ready && n.host.instances[i.id] == i {
			return false
		}
		if one := s.services[i.id.KeyHash]; !s.stopping[i] {
			one.level--
			one.losses = append(one.losses, loss{node: n, slot: i.id.Slot, at: w.now, fault: true})
		}

		delete(s.stopping, i)
		return true
	})
	if len(s.ready[n]) == len(n.host.instances) {
		return
	}

	for id, i := range n.host.instances {
		if i.state == runstate.Ready && !slices.Contains(s.ready[n], i) {
			one := cmp.Or(s.services[id.KeyHash], &service{})
			s.ready[n], s.services[id.KeyHash] = append(s.ready[n], i), one
			one.level = max(one.level, s.count(id.KeyHash))
		}
	}
}

func (s *serving) judge(w *World, n *Node, action runstate.Action) error {
	i := n.host.instances[action.ID]
	isServing := i != nil && i.state == runstate.Ready && !s.stopping[i]
	if action.Kind != runstate.Stop || !isServing {
		return nil
	}

	for _, other := range w.nodes {
		s.observe(w, other)
	}

	before := s.count(i.id.KeyHash)
	s.stopping[i] = true
	one, left := s.services[i.id.KeyHash], s.count(i.id.KeyHash)
	if left == before {
		return nil
	}

	one.applyDrains(n, before)
	unnoticed := one.unnoticed(w, n)
	one.losses = append(one.losses, loss{node: n, slot: i.id.Slot, at: w.now, expected: !slices.Contains(drains(n), n.ID())})
	list := n.wanted()

	at := slices.IndexFunc(list, func(x wanted) bool { return x.hash == i.id.KeyHash })
	if at < 0 || w.exempt(list[at].frozen, "SERVING, the workload is frozen (see SAFE-1)") || w.excused(n, i, list[at].spec) {
		one.level = left
		return nil
	}

	spec := list[at].spec
	if write := list[at].dots ^ spec.Digest(); write != one.write {
		one.write, one.level = write, left+1
	}

	least := min(one.level, int(spec.Replicas)-list[at].completed)
	if w.exempt(spec.Job, "SERVING, a job serves no clients") {
		return nil
	}
	if spec.EveryCell {
		return n.mayLoseItsOwn(i, spec)
	}
	if w.exempt(i.id.Slot >= spec.Replicas && couldTakeReplica(n, &list[at]), "SERVING, a desired replica needs the cell of a surplus one") {
		return nil
	}

	makesWay := i.id.Digest != spec.InstanceDigest() && (spec.Update.StopFirst || n.couldReplace(i, spec))
	isOnProbation := i.readyFor(w.now) < i.runs.Update.MinReady()
	isWithdrawn := i.id.Digest != spec.InstanceDigest() && isOnProbation
	movesBack := isOnProbation && spec.Update.StopFirst && slices.Contains(drains(n), n.ID())
	switch {
	case spec.Stateful || makesWay || w.exempt(isWithdrawn, "SERVING, an edit during a probation brings the predecessor back"):
		least -= max(1, int(spec.Update.UnavailableMax))
	case w.exempt(movesBack, "SERVING, a drain during a probation brings the predecessor back, and stop_first forbids an overlap"):
		least -= max(1, int(spec.Update.UnavailableMax))
	case slices.ContainsFunc(unnoticed, func(l loss) bool { return l.slot == i.id.Slot }):
		// As far as the cell can know, the replica has another instance. The stop must keep the level, not raise it.
	case spec.Replicas > 0 && slices.Contains(drains(n), n.ID()) && !s.hasSpareCell(w, i, spec):
		// The replica sits the drain out, within the budget and never as the last one.
		least = max(1, int(spec.Replicas)-max(1, int(spec.Update.UnavailableMax)))
		one.level = left
	default:
		least = int(spec.Replicas) - list[at].completed
	}

	w.examined("SERVING")
	if left+len(unnoticed) < least {
		return fmt.Errorf("n%d stops %s, which leaves %d serving: want at least %d", n.Index, i.key, left, least)
	}
	if w.exempt(left < least, "SERVING, a fault has hidden a loss from the cell") {
		one.level = left
	}

	return nil
}

// hasSpareCell reports whether a machine that suits a spec has no instance of it, and every cell can know that.
func (s *serving) hasSpareCell(w *World, i *instance, spec *workload.Spec) bool {
	hasSpare := slices.ContainsFunc(w.nodes, func(n *Node) bool {
		suits, _ := n.offers(spec)
		serves := slices.ContainsFunc(s.ready[n], func(other *instance) bool { return other.key == i.key })
		return suits && n.takesWork() && !serves
	})
	return hasSpare && !w.exempt(!w.undisturbed(), "SERVING, a fault may hide a spare cell from a drained one")
}

// applyDrains lowers the level for each replica whose cell was drained while the replica was down for an update. The
// operator has asked for that replica not to return.
func (one *service) applyDrains(n *Node, serving int) {
	for at := range one.losses {
		if l := &one.losses[at]; l.expected && slices.Contains(drains(n), l.node.ID()) {
			l.expected, one.level = false, max(serving, one.level-1)
		}
	}
}

// unnoticed returns the losses that a fault may have hidden from a cell.
func (one *service) unnoticed(w *World, n *Node) (list []loss) {
	if w.undisturbed() {
		one.losses = slices.DeleteFunc(one.losses, func(l loss) bool { return w.now-l.at > noticeWithin })
	}

	for _, l := range one.losses {
		hidden := min(n.QuietFor(), l.node.QuietFor()) < faultFreeFor || l.node.host.away || w.stormedWithin(faultFreeFor)
		recentFault := l.fault && w.now-l.at < noticeWithin
		if recentFault || (hidden && l.node != n) {
			list = append(list, l)
		}
	}

	return list
}

// couldReplace reports whether the machine could run a spec in place of an instance.
func (n *Node) couldReplace(i *instance, spec *workload.Spec) bool {
	ok, _ := n.offers(spec)
	most := n.machine.capacity()
	return ok && spec.MemoryMiB <= max(most.MemoryMiB, i.runs.MemoryMiB) &&
		spec.CPUMillicores <= max(most.CPUMillicores, i.runs.CPUMillicores)
}

// couldTakeReplica reports whether the machine suits a workload of which a replica lacks the desired revision.
func couldTakeReplica(n *Node, one *wanted) bool {
	suits, _ := n.offers(one.spec)
	instances := n.world.instancesOf(one.hash)
	for slot := range one.spec.Replicas {
		isPlaced := func(i *instance) bool { return i.id.Slot == slot && i.id.Digest == one.spec.InstanceDigest() }
		if suits && !slices.ContainsFunc(instances, isPlaced) {
			return true
		}
	}

	return false
}

// mayLackPeers reports whether a fault or a recent boot may have hidden all other cells from the machine's.
func mayLackPeers(n *Node) bool {
	w := n.world
	isReachable := func(other *Node) bool { return other != n && other.QuietFor() >= faultFreeFor }
	return w.now-n.booted < faultFreeFor || w.stormedWithin(faultFreeFor) || !slices.ContainsFunc(w.nodes, isReachable)
}

// excused reports whether a stop follows from a request or a duplicate stateful replica.
func (w *World) excused(n *Node, i *instance, spec *workload.Spec) bool {
	surplus := spec.Stateful && i.id.Slot >= spec.Replicas
	duplicate := slices.ContainsFunc(w.nodes, func(other *Node) bool {
		last, ran := other.host.slots[slotName{i.key, i.id.Slot}]
		if other == n || !ran {
			return false
		}
		return other.host.instances[last.id] == last || !w.undisturbed()
	})

	return w.exempt(isFenced(n, i), "SERVING, its volume moves") ||
		w.exempt(n.cell.Phase() == cell.Leaving && (n.forced || mayLackPeers(n)), "SERVING, a leave is forced or finds no peer") ||
		w.exempt(surplus, "SERVING, a stateful workload is scaled down") ||
		w.exempt(spec.Stateful && duplicate, "SERVING, duplicate of an exclusive replica")
}

// mayLoseItsOwn checks the stop of an instance of a workload that has one replica per cell.
func (n *Node) mayLoseItsOwn(i *instance, spec *workload.Spec) error {
	suits, _ := n.offers(spec)
	another := slices.ContainsFunc(n.host.sorted(), func(other *instance) bool { return other != i && other.key == i.key })
	stays := n.takesWork() && n.cell.Phase() != cell.Leaving
	n.world.examined("SERVING")

	needed := suits && !another && stays
	if needed && i.id.Digest == spec.InstanceDigest() {
		return fmt.Errorf("n%d stops %s, which should run on every cell", n.Index, i.key)
	}

	return nil
}

// slotName identifies a replica of a stateful workload.
type slotName struct {
	key  string
	slot uint16
}
