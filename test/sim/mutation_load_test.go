package sim

import (
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/volumes"
	"colloid.net/meshd/workloads/decide"
	"colloid.net/meshd/workloads/placement"
	"colloid.net/meshd/workloads/runstate"
)

// Mutation tests for the gossip, collection, move and capacity rules; see mutation_test.go.

// deletedBehindN3 deletes a workload while n3 is unreachable, so n3 can learn of it only from the tombstone.
func deletedBehindN3() []Fault {
	return append(quietWorkload(),
		Fault{At: 130 * time.Second, For: 40 * time.Second, Verb: Partition, Groups: []int{0, 0, 0, 1}},
		Fault{At: 132 * time.Second, Verb: Delete, Node: 0, Key: "spread.web"})
}

// A cell frees a tombstone that a peer has not seen.
// Covers: F45.
func TestCheckerFiresForATombstoneFreedEarly(t *testing.T) {
	t.Parallel()
	brokenIn(t, 4*time.Minute, nil, "TOMBSTONE", deletedBehindN3(), func(w *World) {
		w.After(145*time.Second, func() {
			if w.Node(0).cell.Store().Collect(nil) == 0 {
				t.Error("there was nothing to free")
			}
		})
	})
}

// Without stability vectors, tombstones are never freed.
// Covers: F45.
func TestCheckerFiresForALeak(t *testing.T) {
	t.Parallel()
	faults := append(quietWorkload(), Fault{At: 100 * time.Second, Verb: Delete, Node: 0, Key: "spread.web"})
	broken(t, "TOMBSTONE", faults, func(w *World) {
		w.After(90*time.Second, func() {
			w.network.drop = func(_, _ *Node, datagram []byte) bool { return wire.Type(datagram[1]) == wire.TypeAEBegin }
		})
	})
}

// Tombstones may stay if their writer lost its disk or a member is absent.
// Covers: F46.
func TestAllowedTombstones(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 3})
	g := newTombstoneTracker()
	run(t, w, 15*time.Second)
	w.Node(1).Delete("spread.never")
	w.Node(1).Set("spread.a", Spec(0, "/bin/a"), 0, nil)
	run(t, w, time.Second)
	w.Node(1).Delete("spread.a")
	run(t, w, time.Second)
	if leak := g.leak(w); !strings.Contains(leak, "spread.a") {
		t.Fatalf("a collectable tombstone was not reported: %q", leak)
	}

	g.lost[w.Node(1)] = true
	if leak := g.leak(w); leak != "" {
		t.Errorf("n1 has lost its disk, and its tombstone is a leak: %s", leak)
	}

	delete(g.lost, w.Node(1))
	w.Node(2).disk.identify() // the old ID remains a member
	if leak := g.leak(w); leak != "" {
		t.Errorf("the others wait for a cell that may come back: %s", leak)
	}
}

// forgeSuspicion writes a SUSPECT status for target.
func forgeSuspicion(w *World, by, target *Node) {
	status := schema.CellStatus{MemberState: schema.Suspect, Claimants: []wire.CellID{by.ID()}}
	dot := wire.Dot{Actor: by.ID(), Sequence: 9 << wire.CounterBits}
	record := wire.Record{Name: []byte(schema.StatusKey(target.ID())), EntryCount: 1,
		Entries: wire.AppendEntry(nil, dot, schema.AppendCellStatus(nil, status)), Context: wire.AppendDot(nil, dot)}
	w.written(by, wire.AppendStateRecord(nil, &record))
}

func TestSuspicionCheckerFires(t *testing.T) {
	t.Parallel()
	broken(t, "SUSPECT", nil, func(w *World) {
		w.After(50*time.Second, func() { forgeSuspicion(w, w.Node(0), w.Node(1)) })
	})
}

// With packet loss, one false suspicion is tolerated but two are not.
func TestSuspicionCheckerFiresUnderLoss(t *testing.T) {
	t.Parallel()
	s := Scenario{Seed: 1, Cells: 5, Duration: 2 * time.Minute, Network: NetworkOptions{Loss: 0.03}}
	for _, accused := range []int{0, 1, 2} {
		s.Prepare = func(w *World) {
			for i := range accused {
				w.After(time.Duration(50+i)*time.Second, func() { forgeSuspicion(w, w.Node(0), w.Node(1+i)) })
			}
		}

		rule := RuleOf(s.Run(nil).Failure)
		if want := map[bool]string{true: "SUSPECT"}[accused > spuriousMax]; rule != want {
			t.Errorf("%d suspected: rule %q fired, want %q", accused, rule, want)
		}
	}
}

func writesWithoutFaults() []Fault {
	return append(quietWorkload(), Fault{At: 90 * time.Second, Verb: Write, Key: "spread.web", Replicas: 3, Image: "/bin/web"})
}

// Sending every datagram four times imitates an excessive gossip fan-out.
// Covers: F42.
func TestCheckerFiresForExcessGossip(t *testing.T) {
	t.Parallel()
	faults := []Fault{{At: 90 * time.Second, Verb: Write, Key: "spread.web", Image: "/bin/web"}} // zero replicas
	broken(t, "GOSSIP", faults, func(w *World) {
		again := false
		w.network.tap = func(from, to *Node, datagram []byte) {
			if wire.Type(datagram[1]) == wire.TypeDelta && !again {
				again = true
				for range 3 {
					w.network.send(from, from.Address, to.Address, datagram)
				}
				again = false
			}
		}
	})
}

// Gossip skips one cell, which gets the write only from anti-entropy 30 s later.
// Covers: F42.
func TestCheckerFiresForMissedGossip(t *testing.T) {
	t.Parallel()
	broken(t, "GOSSIP", writesWithoutFaults(), func(w *World) {
		w.After(80*time.Second, func() {
			w.network.drop = func(_, to *Node, datagram []byte) bool {
				kind := wire.Type(datagram[1])
				return to.Index == 2 && (kind == wire.TypeDelta || kind == wire.TypeAEState)
			}
		})
	})
}

// A cell stops a moving replica before its replacement is ready.
// Covers: F75.
func TestMoveCheckerFires(t *testing.T) {
	t.Parallel()
	breaks := false
	breaker := &Checker{Name: "nothing", Step: func(_ *World, n *Node) error {
		if !breaks || n.cell == nil {
			return nil
		}

		for _, i := range n.host.sorted() {
			if i.state == runstate.Ready && !n.plans(i.key, i.id.Slot) {
				breaks = false
				n.host.Do(runstate.Action{Kind: runstate.Stop, ID: i.id, Key: i.key})
			}
		}

		return nil
	}}

	brokenFor(t, []*Checker{checkServing(), breaker}, "SERVING", quietWorkload(), func(w *World) {
		w.After(time.Minute, func() {
			breaks = true
			w.Node(0).Drain(w.runner(t, "spread.web"), true)
		})
	})
}

// demandingSpec asks for memory and a port of the host.
func demandingSpec(t *testing.T, memory uint32, port uint16) []byte {
	t.Helper()
	s := workload.Spec{Runtime: workload.RuntimeProcess, Replicas: 1, Image: "/bin/x", MemoryMiB: memory}
	if port != 0 {
		s.Ports = []workload.Port{{Protocol: workload.TCP, Container: port, Host: port}}
	}

	raw, err := workload.Encode(&s)
	if err != nil {
		t.Fatal(err)
	}

	return raw
}

func startOf(key string, hash uint64, spec []byte) runstate.Action {
	return runstate.Action{Kind: runstate.Start, Key: key, ID: runstate.InstanceID{KeyHash: hash}, Spec: spec}
}

// Covers: F72.
func TestCheckerFiresForMemory(t *testing.T) {
	t.Parallel()
	broken(t, "CAPACITY", nil, func(w *World) {
		w.After(20*time.Second, func() { w.Node(0).Set("spread.big", demandingSpec(t, 60000, 0), api.ExpectAny, nil) })
		w.After(60*time.Second, func() {
			for _, n := range w.Nodes() { // one of these nodes runs the replica
				n.host.Do(startOf("spread.more", 1, demandingSpec(t, 30000, 0)))
			}
		})
	})
}

// Covers: F72.
func TestCheckerFiresForAPort(t *testing.T) {
	t.Parallel()
	broken(t, "CAPACITY", nil, func(w *World) {
		w.After(40*time.Second, func() {
			w.Node(0).host.leave()
			w.Node(0).host.away = false
			w.After(10*time.Millisecond, func() { w.Node(0).host.Do(startOf("spread.b", 2, demandingSpec(t, 0, 80))) })
			w.Node(0).host.Do(startOf("spread.a", 1, demandingSpec(t, 0, 80)))
		})
	})
}

// Covers: F72.
func TestCheckerFiresForAConstraint(t *testing.T) {
	t.Parallel()
	broken(t, "CAPACITY", nil, func(w *World) {
		spec := &workload.Spec{Runtime: workload.RuntimeProcess, Image: "/bin/x", Constraints: []workload.Constraint{{Label: "zone", Value: "a"}}}
		w.After(40*time.Second, func() { w.Node(0).host.Do(startOf("spread.a", 1, encoded(t, spec))) })
	})
}

// A machine dies for good, and the others cannot start anything until they are repaired.
func TestProgressCheckerFires(t *testing.T) {
	t.Parallel()
	brokenFor(t, []*Checker{checkProgress()}, "PROGRESS", quietWorkload(), func(w *World) {
		w.After(90*time.Second, func() {
			for _, n := range w.nodes {
				n.host.StartDelay = time.Hour
			}
			w.runner(t, "spread.web").PowerOff()
		})
	})
}

func TestRoutingCheckerFires(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	s := Scenario{Seed: 1, Cells: 3, Duration: time.Minute, Routing: true, Checkers: []*Checker{checkRouting()}, Faults: []Fault{
		{Verb: Write, Key: "spread.web", Replicas: 1, Image: "registry.example/a", Shape: Shape{Route: 80, Ports: []workload.Port{{Container: 80}}}},
	}}
	if err := s.Run(nil).Failure; err != nil {
		t.Fatal(err)
	}

	s.Prepare = func(w *World) { // the program listens on another port than its spec says
		w.After(30*time.Second, func() { w.runner(t, "spread.web").host.sorted()[0].runs.Ingress[0].Port++ })
	}
	if err := s.Run(nil).Failure; RuleOf(err) != "ROUTING" {
		t.Fatalf("got %v", err)
	}
}

func TestTransitionCheckerFires(t *testing.T) {
	t.Parallel()
	broken(t, "TRANSITION", nil, func(w *World) {
		w.Node(0).stepped("spread.web", schema.EndpointStopped, decide.Step{Action: decide.Start})
	})
}

// The controller is not told that the volume controller's answer has changed.
func TestQueueCheckerFires(t *testing.T) {
	t.Parallel()
	write := Fault{Verb: Write, Key: "stateful.db", Replicas: 1, Image: "/bin/a", Shape: Shape{Volume: true}}
	brokenFor(t, []*Checker{checkQueue()}, "QUEUE", []Fault{write}, func(w *World) {
		w.After(30*time.Second, func() {
			for _, n := range w.nodes {
				n.Orchestrator().SetVolumes(fencing{n.assembly.Volumes})
			}
		})
	})
}

// fencing is a volume controller that lets nothing run.
type fencing struct{ *volumes.Controller }

func (fencing) Owner(string, uint16) (wire.CellID, bool)           { return 0, false }
func (fencing) Paused(string, uint16) bool                         { return false }
func (fencing) Gate(string, uint16) (start, stop bool, why string) { return false, true, "" }

func TestDrainCheckerFires(t *testing.T) {
	t.Parallel()
	faults := append(quietWorkload(), Fault{At: 20 * time.Second, Verb: Drain, Node: 0, Other: 1})
	broken(t, "DRAIN", faults, func(w *World) {
		w.After(60*time.Second, func() {
			w.Node(1).host.Do(startOf("spread.web", w.Node(1).cell.Store().Hash([]byte("spread.web")), Spec(2, "/bin/web")))
		})
	})
}

// The disk acknowledges a write without syncing it.
// Covers: F157.
func TestCheckerFiresForUnsyncedWrite(t *testing.T) {
	t.Parallel()
	broken(t, "WRITE-LOG", quietWorkload(), func(w *World) {
		w.After(40*time.Second, func() {
			n := w.Node(0)
			dot := wire.Dot{Actor: n.ID(), Sequence: uint64(n.disk.incarnation)<<wire.CounterBits | 1<<20}
			forge(n.cell.Store(), "spread.web", dot, Spec(1, "/bin/a"), nil)
		})
	})
}

// A self-owned key is written without being logged.
// Covers: F157.
func TestCheckerFiresForUnloggedWrite(t *testing.T) {
	t.Parallel()
	broken(t, "WRITE-LOG", nil, func(w *World) {
		w.After(40*time.Second, func() {
			n := w.Node(0)
			dot := wire.Dot{Actor: n.ID(), Sequence: uint64(n.disk.incarnation)<<wire.CounterBits | 1<<20}
			forge(n.cell.Store(), schema.LoadKey(n.ID(), schema.LoadCPU), dot, schema.AppendLoad(nil, 7), nil)
		})
	})
}

func TestPrefetchCheckerFires(t *testing.T) {
	t.Parallel()
	prepare := func(n *Node, key string, spec *workload.Spec) {
		raw, err := workload.Encode(spec)
		if err != nil {
			panic(err)
		}
		id := runstate.InstanceID{KeyHash: n.cell.Store().Hash([]byte(key)), Digest: spec.InstanceDigest()}
		n.host.Do(runstate.Action{Kind: runstate.Prepare, ID: id, Key: key, Spec: raw})
	}

	shared := []Fault{{At: 15 * time.Second, Verb: Write, Key: "spread.web", Replicas: 2, Image: "registry.example/a"}}
	spec := shared[0].spec()
	for name, breaking := range map[string]func(w *World){
		"for another": func(w *World) {
			for _, n := range w.Nodes() {
				prepare(n, "spread.web", spec)
			}
		},
		"a process": func(w *World) {
			prepare(w.failoverCandidateOf("spread.web"), "spread.web", &workload.Spec{Runtime: workload.RuntimeProcess, Replicas: 2, Image: "/bin/a"})
		},
		"while it is held": func(w *World) {
			n := w.failoverCandidateOf("spread.web")
			w.Isolate(n)
			w.After(20*time.Second, func() { prepare(n, "spread.web", spec) })
		},
		"too many": func(w *World) {
			n := w.failoverCandidateOf("spread.web")
			n.host.line = make([]runstate.Action, runstate.PreparesMax)
			prepare(n, "spread.web", spec)
		},
	} {
		t.Run(name, func(t *testing.T) {
			broken(t, "PREFETCH", shared, func(w *World) { w.After(60*time.Second, func() { breaking(w) }) })
		})
	}

	// The requests bypass the check of the plan, as they would if every cell took itself for the candidate.
	t.Run("on every machine", func(t *testing.T) {
		single := slices.Clone(shared)
		single[0].Replicas = 1
		brokenIn(t, 3*time.Minute, nil, "PREFETCH", single, func(w *World) {
			w.After(60*time.Second, func() {
				for _, n := range w.Nodes() {
					n.host.held = map[runstate.InstanceID]string{{}: "spread.web"}
				}
			})
		})
	})
}

// The owner's directory is emptied under a running instance.
func TestVolumeCheckerFires(t *testing.T) {
	t.Parallel()
	write := Fault{Verb: Write, Key: "stateful.db", Replicas: 1, Image: "/bin/a", Shape: Shape{Volume: true}}
	broken(t, "VOLUME", []Fault{write}, func(w *World) {
		w.After(90*time.Second, func() { w.runner(t, "stateful.db").volumed.groups[0].live = nil })
	})
}

// expectViolation lets time pass, and checks which rule has objected and why.
func (s site) expectViolation(d time.Duration, rule, reason string) {
	s.t.Helper()
	err := s.Run(d)
	if RuleOf(err) != rule || !strings.Contains(err.Error(), reason) {
		s.t.Fatalf("got %v, want a violation of %s with %q", err, rule, reason)
	}
}

// misreport makes runnerd report a state that the latest instance of a workload does not have.
func (n *Node) misreport(key string, state runstate.State) {
	lie := *n.host.slots[slotName{key, 0}]
	lie.state = state
	n.host.report(&lie)
}

// The cell takes a program that hangs for ready, in a first deploy and in an update.
func TestProbationCheckerFires(t *testing.T) {
	t.Parallel()
	for first, reason := range map[string]string{imageHangs: "no instance", "/bin/a": "drains"} {
		s := newSite(t, 1, Machine{})
		s.release("spread.web", first, time.Minute)
		s.release("spread.web", imageHangs, 5*time.Second)
		s.first().misreport("spread.web", runstate.Ready)
		s.expectViolation(time.Minute, "PROBATION", reason)
	}
}

func TestAttemptCheckerFires(t *testing.T) {
	t.Parallel()
	s := newSite(t, 1, Machine{})
	s.release("job.a", "/bin/a", 5*time.Second, asJob)
	s.first().misreport("job.a", runstate.Exited)
	s.expectViolation(time.Minute, "ATTEMPT", "no attempt has exited")

	s = newSite(t, 2, Machine{})
	s.release("job.a", imageQuits, 2*time.Minute, asJob)
	i := s.started["job.a"][0]
	s.nodes[1-i.node.Index].host.Do(runstate.Action{Kind: runstate.Start, ID: i.id, Key: i.key, Spec: i.spec})
	s.expectViolation(time.Second, "ATTEMPT", "has already run")

	s = newSite(t, 1, Machine{})
	s.release("job.a", "/bin/a", 5*time.Minute, asJob, everyTenMinutes)
	record := schema.EndpointInstance{Digest: s.started["job.a"][0].id.Digest}
	s.first().stepped("job.a", schema.EndpointReady, decide.Step{Action: decide.Stop, Record: record})
	s.expectViolation(time.Second, "ATTEMPT", "stops a scheduled run")
}

// The cell takes an instance that is still stopping for gone.
func TestOrderCheckerFires(t *testing.T) {
	t.Parallel()
	s := newSite(t, 1, Machine{})
	s.release("spread.worker", imageLingers, 15*time.Second, stopsFirst)
	s.release("spread.worker", "/bin/b", 3*time.Second, stopsFirst)
	s.first().misreport("spread.worker", runstate.Gone)
	s.expectViolation(time.Minute, "ORDER", "has exited")

	s = newSite(t, 1, Machine{})
	shared := func(w *workload.Spec) { w.Group = "data" }
	s.release("stateful.old", imageLingers, 15*time.Second, withVolume, shared)
	s.first().Delete("stateful.old")
	s.release("stateful.new", "/bin/a", 3*time.Second, withVolume, shared)
	s.first().misreport("stateful.old", runstate.Gone)
	s.expectViolation(time.Minute, "ORDER", "still uses")
}

// The time of day stands still, so no run becomes due.
func TestProgressCheckerFiresForASchedule(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	write := Fault{Verb: Write, Key: "job.a", Replicas: 1, Image: imageQuits, Shape: Shape{Every: 1}}
	broken(t, "PROGRESS", []Fault{write}, func(w *World) {
		w.AddChecker(&Checker{Step: func(w *World, n *Node) error {
			n.WallError = -w.now
			return nil
		}})
	})
}

func TestReleaseCheckerFires(t *testing.T) {
	t.Parallel()
	write := Fault{At: 15 * time.Second, Verb: Write, Key: "spread.web", Replicas: 1, Image: "localhost/web"}
	s := Scenario{Seed: 1, Cells: 3, Duration: time.Minute, Releases: true, Faults: []Fault{write}}
	for want, breaking := range map[string]func(*World){
		"":        nil,
		"RELEASE": func(w *World) { w.Node(1).copier.cannotCopy = true },
	} {
		s.Prepare = breaking
		if failure := s.Run(nil).Failure; RuleOf(failure) != want {
			t.Errorf("got %v, want rule %q", failure, want)
		}
	}
}

// misinformed is a volume controller that takes one cell's disk for too small for one workload.
type misinformed struct {
	*volumes.Controller
	key  string
	cell wire.CellID
}

func (m misinformed) Storage(key string, _ uint16, cell wire.CellID) placement.Storage {
	if key == m.key && cell == m.cell {
		return placement.StorageTight
	}
	return placement.StorageFits
}

func TestTogetherCheckerFires(t *testing.T) {
	eachSite(t, 3, Machine{}, func(s site) {
		keys := s.addShop("p")
		host := s.hostOf(keys...)
		s.pass(2 * faultFreeFor)
		for _, n := range s.nodes {
			n.Orchestrator().SetVolumes(misinformed{n.assembly.Volumes, keys[1], s.heirOf(keys[0]).ID()})
		}

		host.PowerOff()
		s.expectViolation(time.Minute, "TOGETHER", "is now split")
	})
}

// gated keeps one workload from starting.
type gated struct {
	*volumes.Controller
	key string
}

func (g gated) Gate(key string, slot uint16) (start, stop bool, why string) {
	start, stop, why = g.Controller.Gate(key, slot)
	return start && key != g.key, stop, why
}

func TestHostageCheckerFires(t *testing.T) {
	testenv.Full(t)
	eachSite(t, 3, Machine{}, func(s site) {
		keys := s.addShop("p")
		host := s.hostOf(keys...)
		s.pass(2 * faultFreeFor)
		for _, n := range s.nodes {
			n.Orchestrator().SetVolumes(gated{n.assembly.Volumes, keys[1]})
		}

		host.PowerOff()
		s.expectViolation(2*releasedWithin, "NO-HOSTAGE", "has not started")
	})
}

// restless makes every volume believe that its owner is the most distant cell.
type restless struct{ *volumes.Controller }

func (r restless) Distance(key string, slot uint16, cell wire.CellID) int {
	if owner, _ := r.Owner(key, slot); cell == owner {
		return 1
	}
	return 0
}

func TestRebalanceCheckerFires(t *testing.T) {
	testenv.Full(t)
	eachSite(t, 3, Machine{}, func(s site) {
		host := s.hostOf(s.addService("p", "stateful", "db"))
		s.pass(15 * time.Second)
		for _, n := range s.nodes {
			n.Orchestrator().SetVolumes(restless{n.assembly.Volumes})
			n.host.Mute = n != host // so the destination never admits the service
		}

		s.checkRebalance()
		s.expectViolation(time.Second, "REBALANCE", "not converged")
	})
}
