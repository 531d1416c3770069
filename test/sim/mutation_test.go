package sim

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/seal"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/crdt"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/blobs"
	"colloid.net/meshd/workloads/runstate"
)

// Each test here deliberately violates one rule and checks that exactly that rule's checker fails.

// broken runs a scenario with an injected bug and expects the named rule to fail.
func broken(t *testing.T, rule string, faults []Fault, breaking func(w *World)) {
	t.Helper()
	brokenFor(t, nil, rule, faults, breaking)
}

func brokenFor(t *testing.T, checkers []*Checker, rule string, faults []Fault, breaking func(w *World)) {
	t.Helper()
	brokenIn(t, 2*time.Minute, checkers, rule, faults, breaking)
}

func brokenIn(t *testing.T, d time.Duration, checkers []*Checker, rule string, faults []Fault, breaking func(w *World)) {
	t.Helper()
	s := Scenario{Seed: 1, Cells: 4, Duration: d, Faults: faults, Checkers: checkers}
	if result := s.Run(nil); result.Failure != nil {
		t.Fatalf("the scenario fails even without the injected bug: %v", result.Failure)
	}

	s.Prepare = breaking
	result := s.Run(nil)
	if got := RuleOf(result.Failure); got != rule {
		t.Fatalf("rule %q objected, not %q: %v", got, rule, result.Failure)
	}
}

// quietWorkload returns one workload and nothing else.
func quietWorkload() []Fault {
	return []Fault{{At: 15 * time.Second, Verb: Write, Key: "spread.web", Replicas: 2, Image: "/bin/web"}}
}

// conflict returns a partition with a write on both sides.
func conflict() []Fault {
	return append(quietWorkload(),
		Fault{At: 20 * time.Second, For: time.Second, Verb: Partition, Groups: []int{0, 1, 0, 1}},
		Fault{At: 20200 * time.Millisecond, Verb: Write, Node: 0, Key: "spread.web", Replicas: 3, Image: "/bin/a"},
		Fault{At: 20200 * time.Millisecond, Verb: Write, Node: 1, Key: "spread.web", Replicas: 4, Image: "/bin/b"})
}

func TestGapCheckerFires(t *testing.T) {
	t.Parallel()
	s := newSiteWithDatabase(t, "/bin/a")
	s.release("spread.db", imageHangs, 10*time.Second, asShopDatabase)

	db := s.started["spread.db"][1] // becomes ready, and no cell notices
	db.state, db.readySince = runstate.Ready, s.now
	s.expectViolation(time.Minute, "GAP", "which is ready")
}

func TestBlameCheckerFires(t *testing.T) {
	t.Parallel()
	s := newSiteWithDatabase(t, imageNeeds)
	s.release("spread.db", imageHangs, 20*time.Second, asShopDatabase)

	n := s.first()
	report := schema.AppendCellDenial(nil, schema.CellDenial{Digest: 1, Failure: 1, Reason: "exited"})
	n.input(func(now clock.Instant) {
		n.cell.Do(now, func() { n.cell.Host().Publish(schema.DenyKey(n.ID(), "app"), report) })
	})
	s.expectViolation(time.Minute, "BLAME", "was stopped")
}

// Covers: SAFE-1.
func TestConflictCheckerFires(t *testing.T) {
	t.Parallel()
	broken(t, "SAFE-1", conflict(), func(w *World) {
		w.After(40*time.Second, func() { // a cell stops a frozen workload
			for _, n := range w.nodes {
				for _, i := range n.host.sorted() {
					n.host.Do(runstate.Action{Kind: runstate.Stop, Key: i.key, ID: i.id})
				}
			}
		})
	})
}

// Covers: SAFE-2.
func TestSafe2CheckerFires(t *testing.T) {
	t.Parallel()
	broken(t, "SAFE-2", conflict(), func(w *World) {
		w.After(40*time.Second, func() { clear(w.Node(2).cell.ConflictKeys()) }) // a cell fails to report the conflict
	})
}

// One cell holds a different value under an existing dot.
// Covers: SAFE-3, SAFE-4.
func TestCheckerFiresForInventedValue(t *testing.T) {
	t.Parallel()
	broken(t, "SAFE-4", conflict(), func(w *World) {
		w.After(40*time.Second, func() {
			dot := wire.Dot{Actor: 77, Sequence: 1 << wire.CounterBits}
			forge(w.Node(1).cell.Store(), "spread.web", dot, Spec(9, "/bin/x"), nil)
		})
	})
}

// A value vanishes from all cells: last writer wins, or a full table.
// Covers: SAFE-4.
func TestCheckerFiresForALostValue(t *testing.T) {
	t.Parallel()
	breaks := false
	lose := &Checker{Name: "nothing", Settled: func(w *World) error {
		for _, n := range w.Nodes() {
			store := n.cell.Store()
			register, _ := store.Get([]byte("spread.web"))
			record := wire.Record{KeyHash: register.KeyHash(), Name: []byte("spread.web"),
				Context: append([]byte(nil), register.Context()...)}
			if breaks {
				store.Merge(&record)
			}
		}

		return nil
	}}

	brokenFor(t, []*Checker{lose}, "SAFE-4", quietWorkload(), func(*World) { breaks = true })
}

// If storage fails to raise the incarnation, the cell detects it from its peers and loses nothing.
// Covers: F1, SAFE-4.
func TestRepeatedIncarnationIsNoticed(t *testing.T) {
	t.Parallel()
	faults := append(quietWorkload(),
		Fault{At: 20 * time.Second, Verb: Write, Node: 1, Key: "spread.web", Replicas: 3, Image: "/bin/a"},
		Fault{At: 40 * time.Second, For: time.Second, Verb: Crash, Node: 1},
		Fault{At: 50 * time.Second, Verb: Write, Node: 1, Key: "spread.web", Replicas: 1, Image: "/bin/b"})

	s := Scenario{Seed: 1, Cells: 4, Duration: 2 * time.Minute, Faults: faults,
		Prepare: func(w *World) {
			n := w.Node(1)
			n.disk.keepsIncarnation = true
			w.After(40*time.Second, func() { w.losing(n, w.now) }) // its own writes become stable only after a day
		}}
	if result := s.Run(nil); result.Failure != nil {
		t.Fatal(result.Failure)
	}
}

// The storage says that a write is durable and does not write it.
// Covers: F157, SAFE-4.
func TestCheckerFiresForForgottenWrites(t *testing.T) {
	t.Parallel()
	faults := []Fault{
		{At: 15 * time.Second, For: 40 * time.Second, Verb: Partition, Groups: []int{0, 0, 0, 1}},
		{At: 16 * time.Second, Verb: Write, Node: 3, Key: "spread.web", Replicas: 1, Image: "/bin/a"},
		{At: 17 * time.Second, For: time.Second, Verb: Crash, Node: 3},
	}

	broken(t, "SAFE-4", faults, func(w *World) {
		n := w.Node(3)
		n.disk.forgetsWrites = true
		frozen := n.disk.snapshot
		w.After(17*time.Second, func() { n.disk.snapshot = frozen })
	})
}

// Covers: F5.
func TestBootCheckerFires(t *testing.T) {
	t.Parallel()
	broken(t, "BOOT-NO-STOP", append(quietWorkload(), Fault{At: 40 * time.Second, For: 5 * time.Second, Verb: Kill, Node: 1}),
		func(w *World) {
			w.After(45001*time.Millisecond, func() {
				n := w.Node(1)
				if n.cell == nil {
					t.Fatal("n1 is down")
				}
				n.host.Do(runstate.Action{Kind: runstate.Stop, Key: "spread.web"})
			})
		})
}

// Covers: SAFE-5.
func TestSafe5CheckerFires(t *testing.T) {
	t.Parallel()
	broken(t, "SAFE-5", nil, func(w *World) {
		hash := w.Node(0).cell.Store().Hash([]byte("stateful.db"))
		start := runstate.Action{Kind: runstate.Start, Key: "stateful.db", ID: runstate.InstanceID{KeyHash: hash}}
		w.After(40*time.Second, func() {
			w.Node(0).host.leave() // otherwise meshd would stop the extra instance
			w.Node(0).host.instances[start.ID] = &instance{node: w.Node(0), id: start.ID, key: start.Key, started: w.now}
		})
		w.After(80*time.Second, func() { w.Node(1).host.Do(start) })
	})
}

// Covers: SAFE-5.
func TestCheckerFiresForTwoOwners(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 3})
	run(t, w, 20*time.Second)
	for _, n := range w.Nodes()[:2] {
		id := runstate.InstanceID{KeyHash: n.cell.Store().Hash([]byte("stateful.db"))}
		n.host.instances[id] = &instance{id: id, key: "stateful.db", started: w.now}
	}

	if err := w.oneOwner(); err != nil {
		t.Fatalf("too early: %v", err)
	}

	w.now += oneOwnerWithin // skip ahead without running the cells
	if err := w.oneOwner(); err == nil {
		t.Fatal("the checker missed a second owner")
	}
}

// Covers: F62.
func TestFalseDeathCheckerFires(t *testing.T) {
	t.Parallel()
	broken(t, "FALSE-DEATH", nil, func(w *World) {
		w.After(50*time.Second, func() { // a healthy cell is declared dead
			status := schema.CellStatus{MemberState: schema.Dead, Claimants: []wire.CellID{w.Node(0).ID()}}
			dot := wire.Dot{Actor: w.Node(0).ID(), Sequence: 9 << wire.CounterBits}
			record := wire.Record{Name: []byte(schema.StatusKey(w.Node(1).ID())), EntryCount: 1,
				Entries: wire.AppendEntry(nil, dot, schema.AppendCellStatus(nil, status)),
				Context: wire.AppendDot(nil, dot)}
			w.written(w.Node(0), wire.AppendStateRecord(nil, &record))
		})
	})
}

// Covers: CONV-2.
func TestConvergenceTimeCheckerFires(t *testing.T) {
	t.Parallel()
	broken(t, "CONV-2", quietWorkload(), func(w *World) {
		// One cell receives neither gossip nor anti-entropy.
		drop := func(kind wire.Type) bool { return kind == wire.TypeDelta || kind == wire.TypeAEState }
		w.network.drop = func(_, to *Node, datagram []byte) bool {
			return to.Index == 2 && drop(wire.Type(datagram[1]))
		}
	})
}

func TestConsistencyCheckerFires(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 3})
	run(t, w, 20*time.Second)
	dot := wire.Dot{Actor: 77, Sequence: 1 << wire.CounterBits}
	forge(w.Node(1).cell.Store(), "spread.web", dot, Spec(1, "/bin/a"), nil)
	if check := checkSameState(); check.Name != "SEC" || check.Settled(w) == nil {
		t.Fatal("the checker missed differing states")
	}
}

// Covers: EXEC-2.
func TestSamePlanCheckerFires(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 3})
	run(t, w, 15*time.Second)
	w.Node(0).Set("spread.web", Spec(2, "/bin/a"), api.ExpectAny, nil)
	run(t, w, 30*time.Second)

	check := checkSamePlan()
	if err := check.Settled(w); err != nil {
		t.Fatal(err)
	}

	w.Node(1).Orchestrator().Plan("spread.web").Replicas[0].Cell++
	if check.Name != "EXEC-2" || check.Settled(w) == nil {
		t.Fatal("the checker missed differing plans")
	}
}

// Covers: EXEC-1.
func TestReplicaCountCheckerFires(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	brokenFor(t, []*Checker{}, "EXEC-1", quietWorkload(), func(w *World) {
		for _, n := range w.Nodes() { // hosts that never get a workload ready
			n.host.StartDelay = time.Hour
		}
	})
}

// Covers: AVAIL-4.
func TestAvail4CheckerFires(t *testing.T) {
	t.Parallel()
	broken(t, "AVAIL-4", nil, func(w *World) {
		var chatter func()
		chatter = func() {
			w.network.send(w.Node(0), w.Node(0).Address, w.Node(1).Address, append([]byte{wire.Version}, make([]byte, 100)...))
			w.After(20*time.Millisecond, chatter)
		}
		chatter()
	})
}

// Covers: F14.
func TestAmplificationCheckerFires(t *testing.T) {
	t.Parallel()
	broken(t, "AMPLIFICATION", []Fault{{At: 30 * time.Second, For: 20 * time.Second, Verb: Spoof, Node: 1}}, func(w *World) {
		w.After(40*time.Second, func() { // a cell amplifies spoofed traffic
			for source := range w.network.foreign {
				for range 100 {
					w.network.send(w.Node(1), w.Node(1).Address, source, make([]byte, 1200))
				}
			}
		})
	})
}

// Covers: RES-2.
func TestResourceBoundCheckerFires(t *testing.T) {
	t.Parallel()
	broken(t, "RES-2", nil, func(w *World) {
		w.After(time.Second, func() { w.network.send(w.Node(0), w.Node(0).Address, w.Node(1).Address, make([]byte, 1201)) })
	})
}

// forge inserts an entry directly into one store, bypassing its cell.
func forge(store *crdt.Store, key string, dot wire.Dot, value, context []byte) {
	if context == nil {
		context = wire.AppendDot(nil, dot)
	}
	record := wire.Record{KeyHash: store.Hash([]byte(key)), Name: []byte(key), EntryCount: 1,
		Entries: wire.AppendEntry(nil, dot, value), Context: context}
	store.Merge(&record)
}

// Covers: F26.
func TestVersionCheckerFires(t *testing.T) {
	t.Parallel()
	broken(t, "VERSION", []Fault{{At: time.Second, For: time.Hour, Verb: Upgrade, Node: 1}}, func(w *World) {
		w.After(110*time.Second, func() { // a cell ignores its peers' advertised versions
			datagram := wire.AppendHeader(nil, wire.Header{
				Version: NextVersions.Max, Type: wire.TypeLeave, Sender: w.Node(0).ID()})
			w.network.send(w.Node(0), w.Node(0).Address, w.Node(2).Address, datagram)
		})
	})
}

// Simulate a placement that reshuffles healthy replicas whenever a cell dies.
// Covers: EXEC-3.
func TestMinimalMoveCheckerFires(t *testing.T) {
	t.Parallel()
	brokenIn(t, 3*time.Minute, []*Checker{checkMovement()}, "EXEC-3", quietWorkload(), func(w *World) {
		w.After(2*time.Minute, func() {
			n := w.runner(t, "spread.web")
			i := n.host.sorted()[0]
			n.host.Do(runstate.Action{Kind: runstate.Stop, ID: i.id, Key: i.key})
		})
	})
}

// Simulate a table that exceeds its declared limit.
func TestBoundsCheckerFiresForGrowingTable(t *testing.T) {
	t.Parallel()
	breaks := false
	bounds := checkOccupancies(func(n *Node) []cell.Occupancy {
		list := n.Orchestrator().Occupancies()
		for i := range list {
			if breaks && list[i].Name == "instances" {
				list[i].Most = list[i].Used - 1
			}
		}
		return list
	})

	brokenFor(t, []*Checker{bounds}, "bounds", quietWorkload(), func(*World) { breaks = true })
}

// Simulate timers that multiply without bound.
func TestBoundsCheckerFiresForEndlessWork(t *testing.T) {
	t.Parallel()
	broken(t, "bounds", nil, func(w *World) {
		var breed func()
		breed = func() {
			for range 2 {
				w.After(2*time.Second, breed)
			}
		}
		breed()
	})
}

// Conflicts cannot be resolved, because the disks reject all writes.
// Covers: SAFE-3.
func TestSafe3CheckerFires(t *testing.T) {
	t.Parallel()
	broken(t, "SAFE-3", conflict(), func(w *World) {
		w.After(100*time.Second, func() {
			for _, n := range w.Nodes() {
				n.disk.latency = 24 * time.Hour
			}
		})
	})
}

// Covers: BOOT-2.
func TestJoinCheckerFires(t *testing.T) {
	t.Parallel()
	s := Scenario{Seed: 1, Cells: 3, Duration: time.Minute, Network: NetworkOptions{Loss: 1}}
	if result := s.Run(nil); RuleOf(result.Failure) != "BOOT-2" {
		t.Fatalf("no cell can join, but the failure is: %v", result.Failure)
	}
}

func TestPanicCheckerFires(t *testing.T) {
	t.Parallel()
	broken(t, "panic", nil, func(w *World) { w.After(time.Second, func() { panic("an assertion") }) })
}

func TestStorageCheckerFires(t *testing.T) {
	t.Parallel()
	broken(t, "storage", nil, func(w *World) {
		w.After(time.Second, func() { w.Node(0).disk.AppendWrite(1<<40, []byte("no record")) })
	})
}

// Covers: F75.
func TestHandoverCheckerFires(t *testing.T) {
	t.Parallel()
	brokenFor(t, []*Checker{checkServing()}, "SERVING", quietWorkload(), func(w *World) {
		w.After(90*time.Second, func() { // two cells stop serving instances at once
			for _, n := range w.Nodes() {
				for _, i := range n.host.sorted() {
					n.host.Do(runstate.Action{Kind: runstate.Stop, ID: i.id, Key: i.key})
					delete(n.host.instances, i.id)
				}
			}
		})
	})
}

// Covers: F83.
func TestEnvironmentCheckerFires(t *testing.T) {
	t.Parallel()
	broken(t, "ENVIRONMENT", quietWorkload(), func(w *World) {
		w.After(90*time.Second, func() { // a cell starts without the environment
			raw, _ := workload.Encode(&workload.Spec{Runtime: workload.RuntimeProcess, Image: "/bin/x", EnvironmentDigest: [32]byte{1}})
			w.Node(0).host.Do(runstate.Action{Kind: runstate.Start, Key: "spread.web", Spec: raw})
		})
	})
}

// A cell starts something with the environment of another version, or of another workload.
// Covers: F83.
func TestCheckerFiresForAnotherEnvironment(t *testing.T) {
	t.Parallel()
	broken(t, "ENVIRONMENT", quietWorkload(), func(w *World) {
		w.After(90*time.Second, func() {
			e := &workload.Environment{Variables: []workload.Variable{{Name: "TOKEN", Value: "old"}}}
			plain, _ := workload.EncodeEnvironment(e)
			n := w.Node(0)
			start := func(digest [32]byte) {
				raw, _ := workload.Encode(&workload.Spec{Runtime: workload.RuntimeProcess, Image: "/bin/x", EnvironmentDigest: digest})
				n.host.Do(runstate.Action{Kind: runstate.Start, Key: "spread.web", Spec: raw, Environment: e})
			}

			start(seal.EnvironmentDigest(n.disk.cluster.Key, "web", plain)) // this start is valid
			if w.Failure != nil {
				t.Errorf("the right environment: %v", w.Failure)
			}

			start(seal.EnvironmentDigest(n.disk.cluster.Key, "db", plain))
		})
	})
}

// restingDatabase runs a workload on a synchronous volume, and calls breaking once that has been at rest for a while.
func restingDatabase(t *testing.T, check *Checker, breaking func(d database)) string {
	d := database{World: form(t, Options{Seed: 1, Cells: 3, Synchronous: true}), t: t}
	d.AddChecker(check)
	run(t, d.World, 5*time.Second)
	d.apply("/bin/v1", 90*time.Second)

	d.first = d.runner(t, databaseKey)
	breaking(d)
	return RuleOf(d.Failure)
}

func (d database) stop() {
	i := d.first.host.sorted()[0]
	d.first.host.Do(runstate.Action{Kind: runstate.Stop, ID: i.id, Key: i.key})
	_ = d.Run(5 * time.Second) // the caller looks at the failure
}

// The loss of a follower is no reason to stop the owner's instance.
func TestCauseCheckerFires(t *testing.T) {
	t.Parallel()
	rule := restingDatabase(t, checkCauses(), func(d database) {
		d.nodes[(d.first.Index+1)%3].PowerOff()
		run(t, d.World, 30*time.Second)
		d.stop()
	})
	if rule != "EXEC-3" {
		t.Fatalf("rule %q objected", rule)
	}
}

func TestStopsCheckerFires(t *testing.T) {
	t.Parallel()
	rule := restingDatabase(t, checkStops(), func(d database) {
		d.apply("/bin/v2", 5*time.Second)
		d.stop()
		if d.Failure != nil {
			t.Fatalf("after the second stop: %v", d.Failure)
		}
		d.stop()
	})
	if rule != "STOPS" {
		t.Fatalf("rule %q objected", rule)
	}
}

func TestEditCheckerFires(t *testing.T) {
	t.Parallel()
	faults := []Fault{
		{At: 15 * time.Second, Verb: Write, Key: "spread.web", Replicas: 2, Image: "registry.example/web", Shape: Shape{Files: true}},
		{At: 110 * time.Second, Verb: Edit, Key: "spread.web"},
	}

	for _, breaking := range []func(n *Node, i *instance){
		func(_ *Node, i *instance) { i.edit = 0 }, // the container keeps its old files
		func(n *Node, i *instance) { n.host.Do(runstate.Action{Kind: runstate.Stop, ID: i.id, Key: i.key}) },
		func(n *Node, i *instance) {
			bodyDisk{n.disk}.Remove(blobs.ID{Workload: "web", Digest: i.runs.ReleaseEnvironment()})
		},
	} {
		brokenFor(t, []*Checker{checkEdits()}, "EDIT", faults, func(w *World) {
			w.After(112*time.Second, func() {
				i := w.started["spread.web"][0]
				breaking(i.node, i)
			})
		})
	}
}

// Every rule must have a mutation test that is listed in docs/testing.md.
func TestEverySimRuleHasMutation(t *testing.T) {
	t.Parallel()
	var source []byte
	for _, file := range []string{"mutation_test.go", "mutation_load_test.go"} {
		part, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		source = append(source, part...)
	}

	table, err := os.ReadFile("../../docs/testing.md")
	if err != nil {
		t.Fatal(err)
	}

	tests := regexp.MustCompile(`(?ms)^func Test\w*CheckerFires\w*\(.*?^}$`).FindAllString(string(source), -1)
	for _, name := range append(Rules(), "panic") {
		if !slices.ContainsFunc(tests, func(body string) bool { return strings.Contains(body, `"`+name+`"`) }) {
			t.Errorf("no mutation test expects rule %s", name)
		}
		if !strings.Contains(string(table), "| "+name+" |") {
			t.Errorf("docs/testing.md does not list rule %s", name)
		}
	}
}
