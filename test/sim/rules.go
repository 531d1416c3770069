package sim

import (
	"bytes"
	"fmt"
	"runtime/debug"
	"slices"
	"strings"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/crdt"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/decide"
	"colloid.net/meshd/workloads/runstate"
)

// Checkers returns a new set of the checkers that apply to every run.
func Checkers() []*Checker {
	return []*Checker{
		checkConflictFreezes(), checkConflictIsSeen(), checkNothingStopsEarly(), checkStatefulOnce(),
		checkDeaths(), checkSameState(), checkSamePlan(), checkIdle(), checkAmplification(), checkBounds(),
		checkGaps(), checkBlame(),
		checkVersions(), checkMovement(), checkTransitions(), checkQueue(), checkProgress(), checkRouting(),
		checkServing(), checkProbation(), checkAttempts(), checkOrder(), checkEnvironments(), checkPrefetch(),
		checkSuspicions(), checkSpreading(), checkCapacity(), checkDrains(), checkCollection(), checkLogged(),
		checkReleases(), checkVolumes(), checkTogether(), checkCauses(), checkStops(), checkEdits(),
	}
}

func stack() string { return string(debug.Stack()) }

// checkConflictFreezes is SAFE-1: during a conflict, only revisions that have run before are started, and only
// duplicates of stateful replicas and jobs are stopped, unless a leave is forced.
func checkConflictFreezes() *Checker {
	started := make(map[uint64]bool)            // by digest
	holders := make(map[slotName][]wire.CellID) // by cell ID, because a wiped machine is another cell

	// A former holder counts only while a fault can hide that it has stopped.
	duplicated := func(w *World, n *Node, slot slotName) bool {
		runsElsewhere := slices.ContainsFunc(w.nodes, func(other *Node) bool {
			last, ran := other.host.slots[slot]
			return other != n && ran && other.host.instances[last.id] == last
		})
		if runsElsewhere {
			return true
		}

		ranElsewhere := slices.ContainsFunc(holders[slot], func(id wire.CellID) bool { return id != n.ID() })
		return w.exempt(ranElsewhere && !w.undisturbed(), "SAFE-1, a fault may hide that a duplicate has stopped")
	}

	// A successor takes over from a stopped instance when its cell decides to start it, although the command waits until
	// the revision is stored. From then on the previous revision must not come back, so a conflict cannot call it off.
	decided := func(_ *World, n *Node, key string, _ schema.EndpointState, step decide.Step) error {
		register, found := n.desired().Get([]byte(key))
		if startsInPlace(step) && found && !inConflict(register) {
			started[step.Record.Digest] = true
		}
		return nil
	}

	return &Checker{Name: "SAFE-1", Decided: decided, Action: func(w *World, n *Node, action runstate.Action) error {
		if len(n.cell.ConflictKeys()) > 0 {
			w.examined("SAFE-1")
		}

		register, found := n.desired().Get([]byte(action.Key))
		allowed, slot := started[action.ID.Digest], slotName{action.Key, action.ID.Slot}
		exclusive := strings.HasPrefix(action.Key, schema.PrefixStateful) || strings.HasPrefix(action.Key, schema.PrefixJob)
		if action.Kind == runstate.Stop && found && inConflict(register) {
			i := n.host.instances[action.ID]
			forcedLeave := n.forced && n.cell.Phase() == cell.Leaving
			allowed = i == nil || w.exempt(forcedLeave, "SAFE-1, a leave is forced")
			if !allowed {
				allowed = (exclusive && duplicated(w, n, slot)) || w.exempt(isFenced(n, i), "SAFE-1, its volume moves")
			}
		} else if action.Kind == runstate.Start {
			started[action.ID.Digest], holders[slot] = true, append(holders[slot], n.ID())
		}

		if found && inConflict(register) && !allowed {
			return fmt.Errorf("n%d: %v of %s, which is in CONFLICT", n.Index, action.Kind, action.Key)
		}

		return nil
	}}
}

// startsInPlace reports whether a step starts a successor for which the replica's previous instance had to stop.
func startsInPlace(step decide.Step) bool { return step.Action == decide.Start && step.Record.Replaces }

// checkNothingStopsEarly verifies that no instance is stopped before the state is authoritative.
func checkNothingStopsEarly() *Checker {
	return &Checker{Name: "BOOT-NO-STOP", Action: func(w *World, n *Node, action runstate.Action) error {
		if action.Kind != runstate.Stop {
			return nil
		}
		w.examined("BOOT-NO-STOP")
		if n.cell.Phase() != cell.Booting {
			return nil
		}

		// The replicas of a volume tell a cell directly that it has lost the volume, whatever the state of its store.
		if i := n.host.instances[action.ID]; i != nil && w.exempt(isFenced(n, i), "BOOT-NO-STOP, its volume has moved") {
			return nil
		}

		return fmt.Errorf("n%d stops %s while booting", n.Index, action.Key)
	}}
}

// checkConflictIsSeen verifies SAFE-2: a cell shows exactly the conflicts in its registers.
func checkConflictIsSeen() *Checker {
	look := func(w *World) error {
		for _, n := range w.nodes {
			if n.cell == nil || n.paused {
				continue
			}

			shown, conflicts := n.cell.ConflictKeys(), n.conflicts()
			for _, key := range conflicts {
				w.examined("SAFE-2")
				if _, ok := shown[key]; !ok {
					return fmt.Errorf("n%d does not show the conflict of %s", n.Index, key)
				}
			}

			if len(conflicts) != len(shown) {
				return fmt.Errorf("n%d reports %d conflicts but has %d", n.Index, len(shown), len(conflicts))
			}
		}

		return nil
	}

	return &Checker{Name: "SAFE-2", Every: 5 * time.Second, Periodic: look, Settled: look}
}

// togetherFor is how long two cells must have been undisturbed before they must know of each other.
const togetherFor = 30 * time.Second

// oneOwnerWithin is the time allowed to return to one owner per stateful slot: the longest flap damping plus a minute.
const oneOwnerWithin = 6 * time.Minute

// checkStatefulOnce verifies SAFE-5 as far as possible without leases: a stateful slot is not started while a reachable
// cell runs it, and duplicates are eventually resolved. A suspended or isolated owner may still overlap with its
// replacement.
func checkStatefulOnce() *Checker {
	return &Checker{Name: "SAFE-5", Every: 5 * time.Second, Periodic: (*World).oneOwner, Action: func(w *World, n *Node, action runstate.Action) error {
		startsStateful := action.Kind == runstate.Start && strings.HasPrefix(action.Key, schema.PrefixStateful)
		repeated := n.host.instances[action.ID] != nil // a repeated start only resends secrets
		if !startsStateful || repeated {
			return nil
		}

		for _, other := range w.nodes {
			if other == n {
				continue
			}

			w.examined("SAFE-5")
			for _, i := range other.host.sorted() {
				sameSlot := i.key == action.Key && i.id.Slot == action.ID.Slot
				if !sameSlot || i.state == runstate.Exited {
					continue
				}

				// runnerd launches nothing before volumed has admitted it, which the simulated host does not wait for.
				isAdmitted := slices.ContainsFunc(other.volumed.groups, func(c *volumeCopy) bool { return slices.Contains(c.users, i) })
				restartsOnSnapshotVolume := i.restarts > 0 && len(i.runs.Volumes) > 0 && !i.runs.IsSync()
				needsLease := restartsOnSnapshotVolume && !isAdmitted
				if w.exempt(needsLease, "SAFE-5, the other instance has crashed, and cannot restart without its volume") {
					continue
				}
				if !w.exempt(!n.mustKnow(i), "SAFE-5, the other instance is new, or hidden by a fault") {
					return fmt.Errorf("n%d starts %s, slot %d, which n%d runs", n.Index, i.key, i.id.Slot, other.Index)
				}
			}
		}

		return nil
	}}
}

// oneOwner checks that no stateful slot runs on two cells that have been connected for long enough to resolve it.
func (w *World) oneOwner() error {
	type slot struct {
		key    string
		number uint16
	}

	owners := make(map[slot]*Node)
	for _, n := range w.nodes {
		if w.exempt(n.QuietFor() < oneOwnerWithin || n.host.away, "SAFE-5, too soon after a fault") || n.cell.ClusterID() != w.cluster {
			continue
		}

		for _, i := range n.host.sorted() {
			if !strings.HasPrefix(i.key, schema.PrefixStateful) || i.state == runstate.Exited || w.now-i.started < oneOwnerWithin {
				continue
			}

			// An instance from before a join has its own history, so it runs until an operator resolves the conflict.
			isFromBeforeJoin := i.id.KeyHash != n.cell.Store().Hash([]byte(i.key))
			if w.exempt(isFromBeforeJoin && frozen(n, i.key), "SAFE-5, in conflict since a join") {
				continue
			}

			s := slot{i.key, i.id.Slot}
			if other := owners[s]; other != nil && other != n {
				return fmt.Errorf("n%d and n%d both run %s, slot %d", other.Index, n.Index, s.key, s.number)
			}

			owners[s] = n
			w.examined("SAFE-5")
		}
	}

	return nil
}

// checkDeaths verifies that no cell is declared dead after 30 s without faults, unless the network is worse than the
// detector is designed for.
func checkDeaths() *Checker {
	return &Checker{Name: "FALSE-DEATH", Write: func(w *World, n *Node, record *wire.Record) error {
		id, field, ok := schema.HealthKey(string(record.Name))
		if !ok || field != "status" || id == n.cell.Self() {
			return nil
		}

		_, value, _, ok := wire.NextEntry(record.Entries)
		status, err := schema.ParseCellStatus(value)
		if !ok || err != nil || status.MemberState != schema.Dead {
			return nil
		}
		if w.exempt(w.stormedWithin(togetherFor) || n.router.off(), "FALSE-DEATH, the network is very bad or a NAT is off") {
			return nil
		}

		w.examined("FALSE-DEATH")
		for _, target := range w.nodes {
			if target.ID() == id && target.QuietFor() >= togetherFor && target.cell.ClusterID() == n.cell.ClusterID() {
				return fmt.Errorf("n%d declares n%d dead, although it has had no fault for %v",
					n.Index, target.Index, target.QuietFor())
			}
		}

		return nil
	}}
}

// checkSameState verifies strong eventual consistency: after recovery all cells have equal values, and eventually equal
// Merkle roots. Roots differ temporarily during tombstone collection.
func checkSameState() *Checker {
	return &Checker{Name: "SEC", Settled: func(w *World) error {
		// The owner of a volume publishes a report for each snapshot, so a write can be in flight at any moment.
		for begin := w.now; ; {
			err := w.compareValues()
			if err == nil {
				break
			}
			if w.now-begin >= time.Second || w.Run(10*time.Millisecond) != nil {
				return err
			}
		}

		w.wait(stateWithin, "SEC", w.sameState)
		return nil
	}}
}

// compareValues returns an error unless all cells are in the cluster and have equal values.
func (w *World) compareValues() error {
	first := w.nodes[0]
	for _, n := range w.nodes {
		if n.cell == nil || n.cell.ClusterID() != w.cluster {
			return fmt.Errorf("n%d is not in the cluster", n.Index)
		}
		w.examined("SEC")
		if text := difference(first.cell.Store(), n.cell.Store()); text != "" {
			return fmt.Errorf("n%d and n%d differ: %s", first.Index, n.Index, text)
		}
	}

	return nil
}

// difference returns the first key whose values differ between two stores, or "".
func difference(a, b *crdt.Store) string {
	text := ""
	compare := func(x, y *crdt.Store) {
		x.Walk("", func(r crdt.Register) bool {
			other, found := y.Get(r.Name())
			switch {
			case r.EntryCount() == 0 || r.Deleted():
			case !found:
				text = fmt.Sprintf("%s exists in only one of the two stores", r.Name())
			case !bytes.Equal(other.Entries(), r.Entries()):
				text = fmt.Sprintf("%s has %d entries in one store and %d in the other", r.Name(), r.EntryCount(), other.EntryCount())
			}

			return text == ""
		})
	}

	compare(a, b)
	compare(b, a)
	return text
}

// stillness notices the cells whose state has stopped changing in a world without faults. Such a cell has had time for
// every decision, and knows nothing that the others do not.
type stillness map[*Node]observedRoot

type observedRoot struct {
	root  uint64
	since time.Duration
}

// stillAfter is longer than any delay between a change and the decisions that follow from it.
const stillAfter = 10 * time.Second

// observe notes the state of a cell, and reports whether it is still.
func (s stillness) observe(n *Node) bool {
	w, root := n.world, n.cell.Store().Root()
	if seen, found := s[n]; !found || seen.root != root {
		s[n] = observedRoot{root, w.now}
	}
	return w.now-s[n].since >= stillAfter && w.undisturbed()
}

// checkSamePlan verifies EXEC-2: equal state gives equal plans, at any time.
//
// A cell that is not still may have a reason to differ, and is compared only if it claims to have none. A still cell is
// compared whatever it claims.
func checkSamePlan() *Checker {
	still := stillness{}
	look := func(w *World) error {
		plans := make(map[uint64]*Node)
		for _, n := range w.nodes {
			if !n.awake() || n.cell.ClusterID() != w.cluster {
				continue
			}

			isStill := still.observe(n)
			if w.exempt(!isStill && !n.Orchestrator().PlanIsShared(), "EXEC-2, a fault or a change is recent") {
				continue
			}

			root := n.cell.Store().Root()
			first := plans[root]
			if first == nil {
				plans[root] = n
				continue
			}
			if first.placedReplicas() > 0 {
				w.examined("EXEC-2")
			}
			if err := samePlan(first, n, isStill); err != nil {
				return err
			}
		}

		return nil
	}

	return &Checker{Name: "EXEC-2", Every: 10 * time.Second, Periodic: look, Settled: look}
}

func samePlan(a, b *Node, isStill bool) error {
	for _, one := range a.wanted() {
		// The replicas of a volume learn of a new owner from its election, before the store has it.
		if a.world.exempt(!isStill && a.disagreesOnOwner(b, one.key), "EXEC-2, a volume is changing owners") {
			continue
		}

		// Each cell times its own wait for the cell of a job.
		if a.world.exempt(one.spec != nil && one.spec.Job && a.world.lostCells && isStill, "EXEC-2, a job may wait for a lost cell") {
			continue
		}

		isSame := func(x, y decide.Replica) bool {
			if a.world.exempt(one.stalled && x.Blocked != y.Blocked, "EXEC-2, a stalled update notices lost room only once a minute") {
				x.Blocked = y.Blocked
			}
			return x == y
		}

		x, y := a.Orchestrator().Plan(one.key), b.Orchestrator().Plan(one.key)
		if !slices.EqualFunc(x.Replicas, y.Replicas, isSame) {
			return fmt.Errorf("equal state, but n%d and n%d place %s differently: %+v and %+v",
				a.Index, b.Index, one.key, x.Replicas, y.Replicas)
		}
	}

	return nil
}

func (n *Node) disagreesOnOwner(other *Node, key string) bool {
	for slot := range uint16(n.Orchestrator().Plan(key).Desired) {
		mine, _ := n.assembly.Volumes.Owner(key, slot)
		if theirs, _ := other.assembly.Volumes.Owner(key, slot); mine != theirs {
			return true
		}
	}
	return false
}

// placedReplicas returns the number of replicas that have a cell in the node's plans.
func (n *Node) placedReplicas() (count int) {
	for key := range n.Orchestrator().Specs() {
		count += len(n.Orchestrator().Plan(key).Replicas)
	}
	return count
}

// reserves reports whether the node's cell holds a reservation for a replica, which it may not have published yet.
func reserves(n *Node, key string, slot uint16) bool {
	if at, found := n.reservations[slotName{key, slot}]; found && at == n.world.now {
		return true
	}
	return slices.ContainsFunc(announced(n, key)[n.ID()], func(i schema.EndpointInstance) bool {
		return i.Slot == slot && i.State == schema.EndpointReserved
	})
}

// idleDatagrams is the AVAIL-4 limit, in datagrams sent per cell per second: 2 for probes and the rest for anti-entropy
// and cleanup.
const idleDatagrams = 4.6

// idleBehind is the limit with NATs, which add keepalives and relayed copies.
const idleBehind = 10

// Datagrams per second that the heartbeats of volumes and VIPs add.
const (
	// perVolumeReplica covers two heartbeats and their answers, and one datagram for snapshots and their reports.
	perVolumeReplica = 5
	// perSyncReplica covers the owner's reports. The replicas of synchronous volumes talk over TCP.
	perSyncReplica = 1
	// perGatewayPair covers the heartbeats from one gateway to another, however many VIPs they have.
	perGatewayPair = 5
)

// heartbeats returns the datagrams per second that the whole cluster may send for its volumes and VIPs.
func (w *World) heartbeats(status *api.Status) (rate float64) {
	if len(status.VIPs) > 0 {
		rate += perGatewayPair * float64(len(w.nodes)*(len(status.Cells)-1))
	}

	for _, n := range w.nodes {
		rate += perVolumeReplica*float64(len(n.volumed.groups)) + perSyncReplica*float64(len(n.blockd.replicas))
	}

	// Datagrams for a dead cell are relayed too, because it does not answer on the direct path.
	if len(w.options.NAT) > 0 || len(status.Cells) > len(w.nodes) {
		const hopsMax = 3 // through the relays of both cells
		rate *= hopsMax
	}

	return rate
}

// hasOrphanedCopies reports whether a snapshot volume has lost its owner, and no machine serves it.
func (w *World) hasOrphanedCopies() bool {
	isOrphaned := func(c *volumeCopy) bool {
		return !slices.ContainsFunc(w.nodes, func(n *Node) bool { return servesVolume(n, c.Group) })
	}
	return w.lostCells && slices.ContainsFunc(w.nodes, func(n *Node) bool { return slices.ContainsFunc(n.volumed.groups, isOrphaned) })
}

// datagramRate runs the world for a while, and returns the datagrams that each machine has sent in a second.
func (w *World) datagramRate(d time.Duration) float64 {
	before, _ := w.Traffic()
	_ = w.Run(d) // a failure stays recorded, and outranks later ones
	after, _ := w.Traffic()
	return float64(after-before) / d.Seconds() / float64(len(w.nodes))
}

// idleDatagramRate returns the datagram rate of the first minute in which no instance starts and no replica is added or
// removed. Work can begin late: a move waits for the end of a cell's flap damping, a rollout for an instance that is slow
// to stop, and a lost replica is rebuilt only after a delay. If the work never ends, it returns the rate of the last try.
func (w *World) idleDatagramRate() (rate float64) {
	const tries = 4
	for range tries {
		began, replicasBefore := w.now, w.allBlockReplicas()
		rate = w.datagramRate(time.Minute)

		hasStarted := func(n *Node) bool {
			return slices.ContainsFunc(n.host.sorted(), func(i *instance) bool { return i.started >= began })
		}
		if !slices.ContainsFunc(w.nodes, hasStarted) && slices.Equal(w.allBlockReplicas(), replicasBefore) {
			break
		}
	}

	return rate
}

func (w *World) allBlockReplicas() (all []*blockReplica) {
	for _, n := range w.nodes {
		all = append(all, n.blockd.replicas...)
	}
	return all
}

// checkIdle verifies AVAIL-4: an idle cluster sends only probes, heartbeats and occasional anti-entropy sessions.
func checkIdle() *Checker {
	return &Checker{Name: "AVAIL-4", Settled: func(w *World) error {
		status := w.firstUp().status()
		if w.exempt(w.hasOrphanedCopies(), "AVAIL-4, an unavailable volume keeps asking for votes") {
			return nil
		}

		keepsExiting := func(i *instance) bool {
			quitsAndReturns := isProgram(i.runs.Image, imageQuits) && i.runs.Restart == workload.RestartAlways
			return quitsAndReturns || isProgram(i.runs.Image, imageCrashes, imageFades)
		}
		crashes := func(n *Node) bool { return slices.ContainsFunc(n.host.sorted(), keepsExiting) }
		if w.exempt(slices.ContainsFunc(w.nodes, crashes), "AVAIL-4, an instance keeps exiting") {
			return nil
		}

		rate := w.idleDatagramRate()
		w.examined("AVAIL-4")
		most := idleDatagrams
		if len(w.options.NAT) > 0 {
			most = idleBehind
		}

		// An automatic rollback can bring back a VIP meanwhile.
		later := w.firstUp().status()
		most += max(w.heartbeats(&status), w.heartbeats(&later)) / float64(len(w.nodes))
		if rate > most {
			return fmt.Errorf("idle cells each send %.1f datagrams per second, want at most %.1f", rate, most)
		}

		return nil
	}}
}

// amplification is the number of bytes that an unvalidated address may receive per byte sent.
const amplification = 3

// checkAmplification verifies that a spoofed address receives at most three times the bytes sent from it.
func checkAmplification() *Checker {
	look := func(w *World) error {
		for source, traffic := range w.network.foreign {
			w.examined("AMPLIFICATION")
			if traffic.out > amplification*traffic.in {
				return fmt.Errorf("%v sent %d bytes and received %d in reply", source, traffic.in, traffic.out)
			}
		}
		return nil
	}

	return &Checker{Name: "AMPLIFICATION", Every: time.Second, Periodic: look, Settled: look}
}

// checkBounds verifies that all tables, queues and pending events stay within their limits.
func checkBounds() *Checker {
	return checkOccupancies(func(n *Node) []cell.Occupancy {
		return append(n.cell.Occupancies(), n.Orchestrator().Occupancies()...)
	})
}

func checkOccupancies(of func(n *Node) []cell.Occupancy) *Checker {
	return &Checker{Name: "bounds", Every: 5 * time.Second, Periodic: func(w *World) error {
		for _, n := range w.nodes {
			if n.cell == nil {
				continue
			}

			w.examined("bounds")
			for _, o := range of(n) {
				if o.Used > o.Most {
					return fmt.Errorf("n%d: %s has size %d, want at most %d", n.Index, o.Name, o.Used, o.Most)
				}
			}
		}

		if len(w.events.heap) > 20000*len(w.nodes) {
			return fmt.Errorf("%d events are pending", len(w.events.heap))
		}

		return nil
	}}
}
