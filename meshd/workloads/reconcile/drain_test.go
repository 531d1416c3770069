package reconcile

import (
	"slices"
	"testing"
	"time"

	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/placement"
	"colloid.net/workload"
)

// A serving instance is published as draining for Linger before it stops. That is retracted if it is needed again.
// Covers: F75.
func TestServingInstanceLingers(t *testing.T) {
	b := newBench(t, other)
	b.actual, b.ready[other] = []Actual{instance(1, Ready)}, 1
	id := b.actual[0].ID
	b.expect()
	if !b.r.Draining(id) || !slices.Equal(b.r.DrainingChanged(), []InstanceID{id}) {
		t.Fatal("not announced")
	}
	if b.r.Deadline() != b.now.Add(Linger) {
		t.Error("no deadline for the end of draining")
	}
	b.wait(Linger - 1)
	b.expect()
	if len(b.r.DrainingChanged()) != 0 {
		t.Error("announced twice")
	}
	b.ready[other] = 0 // the successor fails
	b.expect()
	if b.r.Draining(id) || !slices.Equal(b.r.DrainingChanged(), []InstanceID{id}) {
		t.Fatal("the instance is still draining although it is needed again")
	}
	b.ready[other] = 1
	b.expect()
	b.wait(Linger)
	b.expect(stop(1))
	b.wait(RepeatInterval)
	b.expect(stop(1)) // repeated until runnerd reports it
	b.actual[0].State = Stopping
	b.expect()
}

// With a host port, the old instance stops first. It drains only if other replicas are serving.
// Covers: F75.
func TestBreakBeforeMakeLingersIfOthersServe(t *testing.T) {
	for _, replicas := range []uint16{1, 2} {
		b := newBench(t, self)
		for i := range b.cells {
			b.cells[i].NoNew = false
		}
		b.spec(func(s *workload.Spec) {
			s.Replicas, s.Ports = replicas, []workload.Port{{Host: 80, Container: 80}}
		})
		b.rankFirst(self)
		b.actual, b.ready[other] = []Actual{instance(7, Ready, 80)}, 7
		b.expect(prepare(1))
		b.answer(1, "")
		if replicas == 1 {
			b.expect(stop(7))
			continue
		}
		b.expect()
		b.wait(Linger)
		b.expect(stop(7))
	}
}

// A failed rollout leaves older instances alone unless they have exited for good.
// Covers: F75.
func TestHaltedRollout(t *testing.T) {
	b := newBench(t, self)
	b.actual = []Actual{instance(7, Ready)}
	run := func() []Action {
		in := b.input()
		in.Halted = func(key uint64) bool { return key == 10 }
		return b.r.Run(b.now, in)
	}
	if got := run(); len(got) != 0 {
		t.Fatalf("replaced a serving instance: %+v", got)
	}
	b.actual[0].State = Unready
	if got := run(); len(got) != 0 {
		t.Fatalf("replaced an instance that may recover: %+v", got)
	}
	b.actual[0].State = Exited
	if got := run(); len(got) != 1 || got[0].Kind != Start {
		t.Fatalf("did not replace an exited instance: %+v", got)
	}
}

// Until the secrets and files arrive, the new instance does not start and the old one does not stop.
// Covers: F83.
func TestStartWaitsForTheEnvironment(t *testing.T) {
	here := false
	run := func(b *bench) []Action {
		in := b.input()
		in.Startable = func(*placement.Workload) bool { return here }
		return slices.Clone(b.r.Run(b.now, in))
	}
	for name, actual := range map[string][]Actual{"first": nil, "update": {instance(7, Ready, 80)}} {
		here = false
		b := newBench(t, self)
		b.spec(func(s *workload.Spec) { s.Ports = []workload.Port{{Host: 80, Container: 80}} })
		b.actual = actual
		if got := run(b); len(got) != 0 {
			t.Fatalf("%s: acts without the environment: %+v", name, got)
		}
		here = true
		if got := run(b); len(got) != 1 {
			t.Fatalf("%s: %+v", name, got)
		}
	}
	b := newBench(t, self) // runnerd has restarted and lost the secrets
	b.actual = []Actual{instance(1, Backoff)}
	b.actual[0].NeedsEnvironment = true
	here = false
	if got := run(b); len(got) != 0 {
		t.Fatalf("%+v", got)
	}
	here = true
	if got := run(b); len(got) != 1 || got[0].Kind != Start || got[0].ID != b.actual[0].ID {
		t.Fatalf("the environment was not resent: %+v", got)
	}
}

// On a full cell, an update stops the old instance first, because a second one would not fit.
// Covers: F72.
func TestUpdateOnAFullCell(t *testing.T) {
	for _, memory := range []uint32{100, 200} {
		b := newBench(t, self)
		b.spec(func(s *workload.Spec) { s.MemoryMiB = 100 })
		b.actual = []Actual{instance(7, Ready)}
		b.actual[0].MemoryMiB = 100
		in := b.input()
		in.Capacity = schema.CellCapacity{MemoryMiB: memory}
		want := Start
		if memory == 100 {
			want = Stop
			if got := b.r.Run(b.now, in); len(got) != 1 || got[0].Kind != Prepare {
				t.Errorf("%+v, want a check", got)
			}
			b.answer(1, "")
		}
		if got := b.r.Run(b.now, in); len(got) != 1 || got[0].Kind != want {
			t.Errorf("%d MiB: %+v, want %v", memory, got, want)
		}
	}
}

// A displaced instance stays until a higher priority needs its capacity, and the start waits for it to stop.
// Covers: F72.
func TestHigherPriorityTakesTheRoom(t *testing.T) {
	b := newBench(t, self)
	b.cells = b.cells[:1]
	b.cells[0].Capacity = schema.CellCapacity{MemoryMiB: 100}
	b.spec(func(s *workload.Spec) { s.MemoryMiB = 100 })
	low := b.workloads[0]
	high := low
	spec := *low.Spec
	spec.Priority = 5
	high.Key, high.KeyHash, high.Spec = "spread.high", 20, &spec
	b.actual = []Actual{instance(1, Ready)}
	b.actual[0].MemoryMiB = 100
	run := func() []Action {
		in := b.input()
		in.Capacity = b.cells[0].Capacity
		return slices.Clone(b.r.Run(b.now, in))
	}
	if got := run(); len(got) != 0 {
		t.Fatalf("%+v", got)
	}
	b.workloads = append(b.workloads, high)
	if got := run(); len(got) != 1 || got[0].Kind != Prepare {
		t.Fatalf("%+v, want the new workload to be admitted first", got)
	}
	b.r.Prepared(b.now, InstanceID{20, 0, 1}, "")
	run()
	b.wait(Linger)
	if got := run(); len(got) != 1 || got[0].Kind != Stop || got[0].ID != b.actual[0].ID {
		t.Fatalf("%+v, want the lower priority to leave first", got)
	}
	b.actual[0].State = Stopping
	if got := run(); len(got) != 0 {
		t.Fatalf("got %+v before capacity was freed", got)
	}
	b.actual = nil
	if got := run(); len(got) != 1 || got[0].Kind != Start || got[0].ID.KeyHash != 20 {
		t.Fatalf("%+v", got)
	}
}

// A drained cell stops replaced instances and keeps those that fit nowhere else.
func TestDrainKeepsUnplaceableInstances(t *testing.T) {
	b := newBench(t, other)
	b.spec(func(s *workload.Spec) { s.Replicas = 2 })
	b.actual, b.ready[other] = []Actual{instance(1, Ready)}, 1
	run := func() []Action {
		in := b.input()
		in.Drained = true
		return b.r.Run(b.now, in)
	}
	run()
	b.wait(time.Hour)
	if got := run(); len(got) != 0 {
		t.Fatalf("two replicas, one other cell: %+v", got)
	}
	b.cells = append(b.cells, placement.Cell{ID: 3, Flags: schema.FlagProcess})
	b.ready[3] = 1
	run()
	b.wait(Linger)
	if got := run(); len(got) != 1 || got[0].Kind != Stop {
		t.Fatalf("both are replaced: %+v", got)
	}
}

// Without other faults, an update respects max_unavailable even if endpoints propagate slowly.
// Covers: F75.
func TestUpdateStaysWithinMaxUnavailable(t *testing.T) {
	for _, unavailable := range []uint8{1, 2, 3} {
		for _, port := range []uint16{0, 80} {
			w := newWorld(t, 7)
			spec := workload.Spec{Replicas: 5, Update: workload.Update{UnavailableMax: unavailable, MinReadySeconds: 1}}
			if port != 0 {
				spec.Ports = []workload.Port{{Host: port, Container: port}}
			}
			key := w.apply("web", 1, spec)
			w.run(30 * time.Second)
			w.converged()
			least := 5
			w.check = func() { least = min(least, w.readyCount(key, 0)) }
			for digest := uint64(2); digest < 6; digest++ {
				w.apply("web", digest, spec)
				w.run(90 * time.Second)
				if n := w.readyCount(key, digest); n != 5 {
					t.Fatalf("max_unavailable %d: %d of 5 updated", unavailable, n)
				}
			}
			want := 5 - int(unavailable)
			if port == 0 {
				want = 5 // make before break
			}
			if least < want {
				t.Errorf("max_unavailable %d, port %d: only %d ready, want %d", unavailable, port, least, want)
			}
		}
	}
}

// During a partition, max_unavailable holds on each side.
// Covers: F75.
func TestUpdateDuringACut(t *testing.T) {
	w := newWorld(t, 5)
	key := w.apply("web", 1, workload.Spec{Replicas: 5, Ports: []workload.Port{{Host: 80, Container: 80}}})
	w.run(30 * time.Second)
	w.cells[2].cut()
	w.run(3 * time.Second) // not noticed yet
	w.apply("web", 2, workload.Spec{Replicas: 5, Ports: []workload.Port{{Host: 80, Container: 80}}})
	least := 5
	w.check = func() { least = min(least, w.readyCount(key, 0)) }
	w.run(20 * time.Second)
	if least < 3 {
		t.Errorf("%d ready: more than one on each side of the cut", least)
	}
	w.cells[2].heal()
	w.run(3 * time.Minute)
	if n := w.readyCount(key, 2); n != 5 {
		t.Errorf("%d of 5 updated after the cut", n)
	}
}

// Scaling down stops the highest indices.
// Covers: F85.
func TestHighestIndexGoesFirst(t *testing.T) {
	b := newBench(t, self)
	b.workloads[0].Key = "stateful.db"
	b.spec(func(s *workload.Spec) { s.Stateful, s.Replicas, s.Oversubscribe = true, 2, true })
	for slot := range uint16(4) {
		a := instance(1, Ready)
		a.ID.Slot = slot
		b.actual = append(b.actual, a)
	}
	b.expect()
	b.wait(Linger)
	got := b.r.Run(b.now, b.input())
	if len(got) != 2 || got[0].ID.Slot != 2 || got[1].ID.Slot != 3 || got[0].Kind != Stop || got[1].Kind != Stop {
		t.Fatalf("%+v", got)
	}
}
