package sim

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/workloads/runstate"
)

// site is a cluster under all checkers.
type site struct {
	*World
	t *testing.T
}

func newSite(t *testing.T, cells int, machine Machine) site {
	return newSiteWith(t, Options{Cells: cells}, machine)
}

func newSiteWith(t *testing.T, options Options, machine Machine) site {
	if options.Seed == 0 {
		options.Seed = seeds(1)[0]
	}

	w := world(t, options)
	for _, n := range w.nodes {
		n.equip(machine)
	}

	for _, c := range Checkers() {
		w.AddChecker(c)
	}

	if err := w.Form(30 * time.Second); err != nil {
		t.Fatal(err)
	}

	return site{w, t}
}

// apply writes a process workload with one replica, modified by edit, at the first running cell.
func (s site) apply(key string, edit func(*workload.Spec)) {
	s.t.Helper()
	s.applyAt(s.first(), key, edit)
	s.pass(20 * time.Millisecond)
}

func (s site) applyAt(n *Node, key string, edit func(*workload.Spec)) {
	s.t.Helper()
	spec := (&Fault{Key: key, Replicas: 1, Image: "/bin/a"}).spec()
	if edit != nil {
		edit(spec)
	}

	raw, err := workload.Encode(spec)
	if err != nil {
		s.t.Fatal(err)
	}

	n.Set(key, raw, api.ExpectAny, func(r response) {
		if r.Status != api.OK {
			s.t.Errorf("apply %s: %s", key, r.Text)
		}
	})
}

func (s site) first() *Node { return s.nodes[slices.IndexFunc(s.nodes, (*Node).Up)] }

func (s site) pass(d time.Duration) {
	s.t.Helper()
	run(s.t, s.World, d)
}

// hosts returns one node for each ready instance of a workload.
func (s site) hosts(key string) (nodes []*Node) {
	for _, n := range s.nodes {
		for _, i := range n.host.sorted() {
			if i.key == key && i.state == runstate.Ready {
				nodes = append(nodes, n)
			}
		}
	}
	return nodes
}

func (s site) await(key string, count int, limit time.Duration) {
	s.t.Helper()
	until(s.t, s.World, limit, fmt.Sprintf("%d ready of %s", count, key), func() bool { return len(s.hosts(key)) == count })
}

// expectTotals checks the number of starts and stops since the cluster formed.
func (s site) expectTotals(starts, stops int) {
	s.t.Helper()
	var got [2]int
	for _, n := range s.nodes {
		got[0], got[1] = got[0]+n.host.Starts, got[1]+n.host.Stops
	}
	if got != [2]int{starts, stops} {
		s.t.Fatalf("%d starts and %d stops, want %d and %d", got[0], got[1], starts, stops)
	}
}

// expectStatus checks a workload's state and reason, and the need for an operator, on every running cell.
func (s site) expectStatus(key, state, reason string, alarm bool) {
	s.t.Helper()
	for _, n := range s.nodes {
		if !n.Up() {
			continue
		}
		got, status := n.Workload(key), statusOf(s.t, n)
		if string(got.State) != state || !strings.Contains(got.Reason, reason) || status.NeedsHuman != alarm {
			s.t.Fatalf("n%d: want %s (%s), alarm %t; got %+v, %+v", n.Index, state, reason, alarm, got, status.Alarms)
		}
	}
}

func withVolume(s *workload.Spec) { s.Volumes = []workload.Volume{{Name: "d", MountPath: "/data"}} }

func TestSafety_JoinMovesNothing(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	s := newSite(t, 1, Machine{})
	for i := range 8 {
		s.apply(fmt.Sprint("stateful.db", i), withVolume)
		s.apply(fmt.Sprint("spread.web", i), nil)
	}

	s.pass(15 * time.Second)
	s.Apply(Fault{Verb: Join})
	s.pass(3 * time.Minute)
	s.expectTotals(16, 0)
}

func TestSafety_NewcomersEvictNothing(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for reason, test := range map[string]struct {
		machine Machine
		edit    func(*workload.Spec)
	}{
		"cpu":  {Machine{CPU: 2000}, func(s *workload.Spec) { s.CPUMillicores = 1500 }},
		"port": {Machine{}, func(s *workload.Spec) { s.Ports = []workload.Port{{Host: 8080, Container: 8080}} }},
		"slot": {Machine{Instances: 1}, func(*workload.Spec) {}},
	} {
		t.Run(reason, func(t *testing.T) {
			s := newSite(t, 3, test.machine)
			s.apply("stateful.kv", func(w *workload.Spec) { test.edit(w); withVolume(w) })
			s.apply("spread.web", func(w *workload.Spec) { test.edit(w); w.Replicas = 2 })
			s.pass(15 * time.Second)

			for i := range 8 {
				s.apply(fmt.Sprint("spread.new", i), test.edit)
			}

			s.pass(3 * time.Minute)
			s.expectTotals(3, 0)
			s.expectStatus("spread.new0", "unsatisfied", reason, true)

			// Another workload must not take the capacity that a stop-first update briefly frees.
			s.apply("spread.web", func(w *workload.Spec) { test.edit(w); w.Replicas, w.Image = 2, "/bin/b" })
			s.pass(30 * time.Second)
			s.await("spread.web", 2, 0)

			// A higher priority evicts nothing either, but it is first in line for room that becomes free.
			s.apply("spread.urgent", func(w *workload.Spec) { test.edit(w); w.Replicas, w.Priority = 3, 1 })
			s.pass(30 * time.Second)
			s.await("spread.urgent", 0, 0)
			s.Apply(Fault{Verb: Delete, Key: "spread.web"})
			s.pass(30 * time.Second)
			s.await("spread.urgent", 2, 0)
			s.await("stateful.kv", 1, 0)
		})
	}
}

// Covers: F79.
func TestSafety_PinnedReplicaWaitsForItsCell(t *testing.T) {
	t.Parallel()
	for key, edit := range map[string]func(*workload.Spec){
		"stateful.volume": withVolume,
		"stateful.pinned": func(s *workload.Spec) { s.NoFailover = true },
		"spread.pinned":   func(s *workload.Spec) { s.NoFailover = true },
	} {
		t.Run(key, func(t *testing.T) {
			s := newSite(t, 3, Machine{})
			s.apply(key, edit)
			s.pass(15 * time.Second)
			host := s.hosts(key)[0]
			host.PowerOff()
			s.pass(time.Minute)
			s.expectTotals(1, 0)
			s.expectStatus(key, "waiting", host.ID().String(), true)
			host.Boot()
			s.await(key, 1, 5*time.Second)
			if s.hosts(key)[0] != host {
				t.Error("the replica moved")
			}
		})
	}
}

func TestSafety_UnplaceableUpdateKeepsServing(t *testing.T) {
	t.Parallel()
	for state, rollback := range map[string]bool{"held": true, "stalled": false} {
		s := newSite(t, 3, Machine{})
		for _, memory := range []uint32{512, 512 << 10} {
			s.apply("spread.web", func(w *workload.Spec) { w.Replicas, w.MemoryMiB, w.Update.AutoRollback = 3, memory, rollback })
			s.pass(4 * time.Minute)
		}
		s.expectTotals(3, 0)
		s.expectStatus("spread.web", state, "memory", true)
	}
}

func TestSafety_HealthyReplicaDoesNotExcuseItsCell(t *testing.T) {
	t.Parallel()
	s := newSite(t, 2, Machine{})
	s.apply("spread.web", func(w *workload.Spec) {
		w.Replicas = 2
		w.Oversubscribe = true
	})

	s.pass(30 * time.Second)

	// No new instance can start anywhere, but the one on n1 keeps running.
	for _, n := range s.nodes {
		n.host.Broken = true
		n.host.StartDelay = time.Second
	}

	s.nodes[0].host.exit(0, 0)
	s.pass(2 * time.Minute)
	s.nodes[0].host.Broken = false
	s.await("spread.web", 2, 20*time.Minute)
	s.pass(30 * time.Second)
	s.expectStatus("spread.web", "ok", "", false)
}

func TestSafety_FailingInstanceIsRescheduled(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3, Machine{})
	s.apply("spread.web", nil)
	s.pass(30 * time.Second)
	fail := func(n *Node) {
		n.host.Broken = true
		n.host.exit(0, 0)
	}

	fail(s.hosts("spread.web")[0])
	s.await("spread.web", 1, 30*time.Second)
	s.pass(15 * time.Second)
	s.expectStatus("spread.web", "ok", "", false)

	for _, n := range s.nodes {
		fail(n)
	}

	s.pass(45 * time.Second)
	s.expectStatus("spread.web", "crash-loop", "exit", true)
	s.pass(20 * time.Minute)
	if starts := s.nodes[0].host.Starts; starts > 6 {
		t.Errorf("%d placements on one cell: no backoff", starts)
	}

	s.nodes[1].host.Broken = false
	s.await("spread.web", 1, 20*time.Minute)
	s.pass(15 * time.Second)
	s.expectStatus("spread.web", "ok", "", false)
}

func TestSafety_CompletionOutlivesItsCell(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3, Machine{})
	s.apply("spread.once", func(w *workload.Spec) { w.Restart = workload.RestartNever })
	s.pass(15 * time.Second)
	host := s.hosts("spread.once")[0]
	host.host.exit(0, 0)
	s.Apply(Fault{Verb: Join})
	s.pass(time.Minute)
	host.PowerOff()
	s.pass(time.Minute)
	s.Apply(Fault{Verb: Forget, Node: s.first().Index, Other: host.Index})
	s.pass(time.Minute)
	s.expectTotals(1, 0)
	s.expectStatus("spread.once", "ended", "", false)
	s.apply("spread.once", func(w *workload.Spec) { w.Restart, w.Image = workload.RestartNever, "/bin/b" })
	s.await("spread.once", 1, 5*time.Second)
}

func TestSafety_ConcurrentWritesKeepFailover(t *testing.T) {
	t.Parallel()
	for _, test := range []struct{ second, state, runs string }{{"/bin/b", "ok", "/bin/b"}, {"/bin/c", "conflict", "/bin/a"}} {
		s := newSite(t, 3, Machine{})
		s.apply("spread.web", nil)
		s.pass(15 * time.Second)
		s.applyAt(s.nodes[0], "spread.web", func(w *workload.Spec) { w.Image = "/bin/b" })
		s.applyAt(s.nodes[1], "spread.web", func(w *workload.Spec) { w.Image = test.second })
		s.pass(15 * time.Second)
		s.expectStatus("spread.web", test.state, "", test.state != "ok")
		s.hosts("spread.web")[0].PowerOff()
		s.pass(15 * time.Second)
		s.await("spread.web", 1, 0)
		if got := s.hosts("spread.web")[0].host.sorted()[0].runs.Image; got != test.runs {
			t.Errorf("the replacement runs %s, want %s", got, test.runs)
		}
	}
}

func TestSafety_LoneSurvivorOfPowerLoss(t *testing.T) {
	t.Parallel()
	s := newSite(t, 2, Machine{})
	s.apply("spread.web", nil)
	s.pass(30 * time.Second)
	survivor := s.nodes[1-s.hosts("spread.web")[0].Index]

	for _, n := range s.nodes {
		n.PowerOff()
	}

	survivor.Boot()
	s.pass(time.Second)
	status := statusOf(t, survivor)
	if w := status.Workloads[0]; w.Ready != 0 || w.State == "ok" ||
		slices.ContainsFunc(status.Cells, func(c api.CellInfo) bool { return !c.Self && c.State == "alive" }) {
		t.Errorf("status shows the snapshot as current: %+v", status)
	}

	s.await("spread.web", 1, 19*time.Second)
	s.pass(time.Second)
	if w := survivor.Workload("spread.web"); w.Ready != 1 {
		t.Errorf("status omits the local instance: %+v", w)
	}
}

func TestSafety_NoNeedlessWaits(t *testing.T) {
	t.Parallel()
	t.Run("joiners", func(t *testing.T) {
		s := newSite(t, 5, Machine{})
		s.apply("spread.web", func(w *workload.Spec) { w.Replicas = 5 })
		s.await("spread.web", 5, time.Second)
	})

	t.Run("failover", func(t *testing.T) {
		s := newSite(t, 3, Machine{})
		s.apply("spread.web", nil)
		s.pass(15 * time.Second)
		s.hosts("spread.web")[0].PowerOff()

		for i := range 8 {
			s.apply("spread.busy", func(w *workload.Spec) { w.Image = fmt.Sprint("/bin/", i) })
			s.pass(480 * time.Millisecond)
		}

		s.await("spread.web", 1, 0)
	})
}

func TestSafety_OlderDuplicateStays(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3, Machine{})
	s.apply("spread.web", nil)
	s.pass(15 * time.Second)
	host := s.hosts("spread.web")[0]
	host.Pause()
	s.await("spread.web", 2, 10*time.Second)
	s.pass(20 * time.Second)
	host.Resume()
	s.await("spread.web", 1, 9*time.Second)
	if s.hosts("spread.web")[0] != host {
		t.Error("the younger instance stayed")
	}
}

func TestSafety_LeaveTimeoutStopsNothing(t *testing.T) {
	t.Parallel()
	s := newSite(t, 2, Machine{})
	s.apply("spread.web", nil)
	s.pass(15 * time.Second)
	host := s.hosts("spread.web")[0]
	s.nodes[1-host.Index].host.Broken = true
	var reply response
	host.Command(request(api.CodeLeave, "\x00\x14"), func(r response) { reply = r })
	s.pass(time.Minute)
	if host.host.Stops != 0 || !strings.Contains(reply.Text, "spread.web") {
		t.Errorf("%d stops, reply %+v", host.host.Stops, reply)
	}
}

func TestSafety_OnlyMemberFreesTombstonesAfterARestart(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	s := newSite(t, 1, Machine{})
	s.pass(time.Minute)
	s.nodes[0].PowerOff()
	s.nodes[0].Boot()
	s.pass(time.Minute)
	s.apply("spread.web", nil)
	s.pass(time.Minute)
	s.Apply(Fault{Verb: Delete, Key: "spread.web"})
	s.pass(25 * time.Hour)
	if left, _ := s.nodes[0].cell.Store().Tombstones(); left > 0 {
		t.Errorf("%d tombstones are left", left)
	}
}

func TestSafety_ForgetStoresTheEndOfADrain(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3, Machine{})
	s.Apply(Fault{Verb: Drain, Node: 1, Other: 0})
	s.pass(10 * time.Second)
	s.nodes[0].PowerOff()
	s.pass(time.Minute)
	s.Apply(Fault{Verb: Full, Node: 1, For: time.Minute})
	s.Apply(Fault{Verb: Forget, Node: 1, Other: 0})
	s.pass(30 * time.Second) // the WRITE-LOG checker fails if the deletion is visible without being stored
}

// A machine returns from a backup, and the first cell that it reaches has also missed its last write.
func TestSafety_RestoredCellKeepsItsLaterWrites(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3, Machine{})
	s.pass(time.Minute)
	s.Apply(Fault{Verb: Backup, Node: 0})
	s.Apply(Fault{Verb: Partition, Groups: []int{0, 1, 0}, For: 20 * time.Second})
	s.applyAt(s.nodes[0], "spread.web", nil)
	s.pass(19 * time.Second)
	s.nodes[2].Pause()
	s.Apply(Fault{Verb: Restore, Node: 0, For: 2 * time.Second})
	s.pass(2 * time.Minute)
	s.nodes[2].Resume()
	s.pass(5 * time.Minute)
	s.await("spread.web", 1, 0)
}

// The restored state predates the replacement of one workload by another, and no peer is up to correct it.
func TestSafety_OutdatedStateDoesNotOvercommit(t *testing.T) {
	t.Parallel()
	s := newSite(t, 2, Machine{Memory: 1024})
	s.apply("spread.batch", func(w *workload.Spec) { w.Replicas, w.MemoryMiB = 2, 1024 })
	s.pass(30 * time.Second)
	s.Apply(Fault{Verb: Backup, Node: 0})
	s.Apply(Fault{Verb: Delete, Key: "spread.batch"})
	s.apply("spread.web", func(w *workload.Spec) { w.Replicas, w.MemoryMiB = 2, 1024 })
	s.pass(30 * time.Second)
	s.nodes[1].PowerOff()
	s.Apply(Fault{Verb: Restore, Node: 0, For: time.Second})
	s.pass(19 * time.Second)
	s.await("spread.web", 1, 0)
	s.pass(time.Minute) // the checkers watch the capacity while the cell acts alone
}

// A cell that boots alone starts its replicas but publishes nothing until it has synced with a peer.
func TestSafety_InstancesArePublishedWhileRunnerdIsDown(t *testing.T) {
	t.Parallel()
	s := newSite(t, 2, Machine{})
	s.apply("spread.web", nil)
	s.pass(30 * time.Second)
	first := s.hosts("spread.web")[0]
	second := s.nodes[1-first.Index]
	first.PowerOff()
	second.PowerOff()
	second.Boot()
	s.await("spread.web", 1, time.Minute)
	s.Apply(Fault{Verb: Runnerd, Node: second.Index, For: time.Hour})
	first.Boot()
	s.pass(time.Minute)
	if _, found := first.cell.Store().Get([]byte(second.EndpointKey("spread.web"))); !found {
		t.Error("the cluster does not know of the instance")
	}
}

// Early failover acts on suspicion, so packet loss may start a spare instance but must never cost the original.
func TestSafety_PacketLossMovesNothing(t *testing.T) {
	t.Parallel()
	virtual := 10 * time.Minute
	if long() {
		virtual = 24 * time.Hour
	}

	for _, cells := range []int{3, 5} {
		s := site{form(t, Options{Seed: 1, Cells: cells, Network: NetworkOptions{Loss: 0.05}}), t}
		deaths := countDeaths(s.World)
		s.apply("spread.web", func(w *workload.Spec) { w.Replicas = 2 })
		s.pass(time.Minute)
		hosts := s.hosts("spread.web")
		s.pass(virtual)

		starts := 0
		for _, n := range s.nodes {
			starts += n.host.Starts
		}

		t.Logf("%d cells, %v: %d spare instances", cells, virtual, starts-2)
		if stops := hosts[0].host.Stops + hosts[1].host.Stops; len(*deaths) > 0 || stops > 0 {
			t.Errorf("%d cells: %d stops, declared dead: %v", cells, stops, *deaths)
		}
	}
}

func TestSafety_RebootIntoASmallerMachineMovesTheReplica(t *testing.T) {
	t.Parallel()
	s := newSite(t, 2, Machine{})
	s.apply("spread.web", func(w *workload.Spec) { w.CPUMillicores = 1500 })
	s.pass(time.Minute)
	host := s.hosts("spread.web")[0]
	s.Apply(Fault{Verb: Equip, Node: host.Index, Machine: Machine{CPU: 1000}})
	s.pass(time.Minute)
	host.PowerOff()
	host.Boot()
	s.pass(time.Minute)
	if s.await("spread.web", 1, 0); s.hosts("spread.web")[0] == host {
		t.Error("the replica restarted on a machine that is too small for it")
	}
}
