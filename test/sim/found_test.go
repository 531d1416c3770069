package sim

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/meshd/store/schema"
)

// play runs a scenario with all checkers. The script has one fault on each line, as colloid-sim prints them.
func play(t *testing.T, scenario Scenario, script string) {
	t.Helper()
	for line := range strings.Lines(strings.TrimSpace(script)) {
		words := strings.Fields(line)
		fault, err := ParseFault(strings.Join(words[2:], " "))
		if err != nil {
			t.Fatal(err)
		}

		fault.At, err = time.ParseDuration(words[1])
		if err != nil {
			t.Fatal(err)
		}

		scenario.Faults = append(scenario.Faults, fault)
		scenario.Duration = max(scenario.Duration, fault.At+time.Minute)
	}

	var timeline []string
	scenario.Seed = seeds(1)[0]
	result := scenario.Run(func(line string) { timeline = append(timeline, line) })
	if result.Failure != nil {
		t.Fatal(strings.Join(timeline, "\n"))
	}
}

// The second revision serves in one replica only, so it is never the last good one, and the third write retires its signature.
func TestUpdate_KeepsAPredecessorThatCannotBeStartedAgain(t *testing.T) {
	t.Parallel()
	play(t, Scenario{Cells: 2, Signed: true}, `
		at 2s write 0 spread.b replicas=2 image=/bin/a
		at 30s write 0 spread.b replicas=2 image=/bin/b where=hostname=n0
		at 2m write 0 spread.b replicas=2 image=/bin/c`)
}

// No cell could declare the former n2 dead, so its records still say that its instance is ready.
func TestIsolation_EndsWithoutYieldingToACellThatIsStillDown(t *testing.T) {
	t.Parallel()
	play(t, Scenario{Cells: 3, Signed: true}, `
		at 34s crash 1 for 1000h
		at 1m write 0 spread.c replicas=2 image=/bin/a unavailable=1 minready=2
		at 2m pause 0 for 4m
		at 2m25s clone 1>2 for 2s`)
}

func TestRebalance_KeepsServicesWithOneHostPortApart(t *testing.T) {
	t.Parallel()
	s := newSiteWith(t, Options{Cells: 3}, Machine{})
	s.pass(5 * time.Second)
	for _, name := range []string{"a", "b"} {
		s.hostOf(s.addService("p", "spread", name, func(w *workload.Spec) { w.Ports = []workload.Port{{Host: 443, Container: 443}} }))
	}

	s.pass(time.Minute)
	if moves := s.first().rebalance(); len(moves) > 0 {
		t.Errorf("the rebalance has the moves %v, want none", moves)
	}
}

// One cell has room for only one instance. Each has its turn, so that the lead is sent there in one of the runs.
func TestRebalance_LeavesTheLastPlaceOnACellToTheLead(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for small := range 4 {
		play(t, Scenario{Cells: 4, Synchronous: true}, fmt.Sprintf(`
			at 0s equip %d cpu=250 memory=1024 disk=2048 instances=1
			at 2s write 0 stateful.d replicas=1 image=/bin/database volume=true shared=true project=p
			at 20s write 0 wasm.f replicas=1 image=/bin/a project=p avoid=b
			at 40s write 0 spread.b replicas=1 image=/bin/c project=p`, small))
	}
}

func TestVolume_IsCreatedWhileOneOfThreeHostsIsDrained(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: seeds(1)[0], Cells: 3, Synchronous: true})
	w.Node(0).Drain(w.Node(2), true)
	startSynchronous(t, w)

	if _, present := w.countVoters(w.volumes.group("sync-0")); present != 3 {
		t.Errorf("the volume takes writes with %d voters, want 3", present)
	}
	if running := w.Node(2).Running(); len(running) > 0 {
		t.Errorf("the drained host runs %v", running)
	}
}

func TestPrefetch_EndsWithTheStartOfItsInstance(t *testing.T) {
	t.Parallel()
	s := newSiteWith(t, Options{Cells: 3, Synchronous: true}, Machine{})
	s.pass(5 * time.Second)
	s.addService("p", "stateful", "db", onHost("n0"))
	s.pass(30 * time.Second)

	next := s.nodes[1]
	s.addService("p", "stateful", "db", onHost("n1"), func(w *workload.Spec) { w.Image += "2" })

	hasPrefetched := false
	for waited := time.Duration(0); len(next.Running()) == 0 && waited < time.Minute; waited += time.Millisecond {
		hasPrefetched = hasPrefetched || len(next.host.held) > 0
		s.pass(time.Millisecond)
	}
	if !hasPrefetched || len(next.Running()) == 0 {
		t.Fatalf("the next host runs %v; it has prefetched the image: %v", next.Running(), hasPrefetched)
	}

	s.pass(30 * time.Second)
	if held := next.host.held; len(held) > 0 {
		t.Errorf("the host still has a prefetch for %v, whose instance has started", held)
	}
}

// A reservation waits for peers to see it, but only for as long as there are any.
func TestQueue_NoticesThatTheLastPeerHasDied(t *testing.T) {
	t.Parallel()
	s := newSite(t, 2, Machine{})
	eager := checkQueue()
	eager.Every = 50 * time.Millisecond
	s.AddChecker(eager)

	s.nodes[1].PowerOff()
	for i := range 20 {
		s.release(fmt.Sprint("stateful.db", i), "/bin/a", 500*time.Millisecond, onHost("n0"))
	}
}

// The cells beyond a partition count as alive for some seconds.
func TestVolume_IsNotCreatedByAMinorityThatHasYetToNotice(t *testing.T) {
	eachSite(t, 5, Machine{}, func(s site) {
		s.Partition(func(i int) int { return min(i/2, 1) })
		key := s.addService("p", "stateful", "db", onHost("n0"))
		s.pass(30 * time.Second)
		if len(s.nodes[0].blockd.replicas) > 0 {
			s.t.Fatal("two of five machines have created the volume")
		}

		s.Heal()
		s.await(key, 1, 2*time.Minute)
	})
}

func TestRouting_AvoidsAnInstanceThatADeletedWorkloadHasLeft(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3, Machine{})
	s.release("spread.web", "/bin/old", 15*time.Second, onHost("n2"))
	s.Partition(func(i int) int { return i / 2 })
	s.Apply(Fault{Verb: Delete, Key: "spread.web"})
	s.pass(time.Second)
	s.release("spread.web", "/bin/new", time.Second, onHost("none"))

	endpoints := s.first().Orchestrator().Endpoints("web")
	if len(endpoints) != 1 || endpoints[0].State != schema.EndpointDraining {
		t.Errorf("the endpoints are %+v, want the old instance as the last resort", endpoints)
	}
}

// These faults need the exact timing of a random run. A change of the generator can make a seed miss its fault.
func TestSeedsThatHaveFailed(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for seed, situation := range map[uint64]string{
		27030013:     "one of two volumes has lost its majority before all machines shut down",
		27030100:     "four cells become free for one replica at the same time",
		27030113:     "the only member is asked to leave",
		27030197:     "the relays of a cell behind NAT shut down before it",
		27040130:     "both sides of a split pair are asked to create one snapshot volume",
		91000004:     "the duplicates from a partition into three are stopped",
		91000946:     "a cell is drained during the probation of an update with stop_first",
		91000988:     "two rivals leave a cell at the same time",
		6200000108:   "an isolated cell goes on booting after a failed leave",
		6200000162:   "cells behind NAT lose their only relay",
		6200000625:   "the flap damping of a better failover candidate ends",
		202701032044: "a failover candidate leaves the cluster, and joins it again",
		202701033277: "a rebalance wants the last place on a cell for two workloads",
		202701045103: "a cell that was restored from a backup signs a workload that it had deleted",
		202701045324: "a surplus instance on a drained cell serves, and the desired replica hangs",
		202701031799: "a cell returns with the record of a lost instance while an update is stalled",
	} {
		if err := Small(seed).Run(nil).Failure; err != nil {
			t.Errorf("%s: %v", situation, err)
		}
	}
}
