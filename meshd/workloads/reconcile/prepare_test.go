package reconcile

import (
	"fmt"
	"testing"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/workload"
)

// standing returns the failover candidate for a container that runs on the other cell.
func standing(t testing.TB) *bench {
	b := newBench(t, other)
	for i := range b.cells {
		b.cells[i].NoNew, b.cells[i].Flags = false, schema.FlagOCI|schema.FlagProcess
	}
	b.spec(func(s *workload.Spec) { s.Runtime = workload.RuntimeOCI })
	b.rankFirst(other)
	return b
}

// updating returns a cell with a serving container that has a host port and is due for an update.
func updating(t testing.TB) *bench {
	b := standing(t)
	b.spec(func(s *workload.Spec) { s.Ports = []workload.Port{{Host: 80, Container: 80}} })
	b.moveTo(self)
	b.actual = []Actual{instance(7, Ready, 80)}
	return b
}

func (b *bench) answer(digest uint64, failure string) {
	b.t.Helper()
	if !b.r.Prepared(b.now, InstanceID{10, 0, digest}, failure) {
		b.t.Fatal("the prefetch result was not expected")
	}
}

// A failover candidate prefetches once, when all replicas are ready or after a delay.
func TestPrefetchWaitsForReadyReplicas(t *testing.T) {
	for _, ready := range []bool{true, false} {
		b := standing(t)
		if ready {
			b.ready[other] = 1
		} else {
			b.ready[other] = 7 // the previous version
			b.expect()
			if d := b.r.Deadline(); d != b.now.Add(FailoverPrefetchDelay) {
				t.Errorf("deadline %d", d)
			}
			b.wait(FailoverPrefetchDelay - 1)
			b.expect()
			b.wait(1)
		}
		b.expect(prepare(1))
		if a := b.lastAction[0]; a.Key != "spread.web" || string(a.Spec) != "spec" {
			t.Errorf("it carries %+v", a)
		}
		b.wait(RepeatInterval)
		b.expect()
		b.answer(1, "")
		b.expect()
		b.wait(PrepareAgain - 1)
		b.expect()
		b.wait(1)
		b.expect(prepare(1))
		b.answer(1, "")
		b.workloads[0].Digest, b.ready[other] = 2, 2
		b.expect(prepare(2), withdraw(1))
		if b.r.Preparations() != 1 {
			t.Error("the previous version's prefetch was not dropped")
		}
	}
}

// Failures back off exponentially up to half an hour.
func TestPrefetchBackoff(t *testing.T) {
	b := standing(t)
	b.ready[other] = 1
	b.expect(prepare(1))
	for _, pause := range []time.Duration{30 * time.Second, time.Minute, 2 * time.Minute, 4 * time.Minute, 8 * time.Minute,
		16 * time.Minute, 30 * time.Minute, 30 * time.Minute} {
		b.answer(1, "no such image")
		if p, ok := b.r.Preparation(InstanceID{10, 0, 1}); !ok || p.Failure != "no such image" || p.Done || p.Asked || p.ForUpdate {
			t.Fatalf("%+v, %t", p, ok)
		}
		b.wait(pause - 1)
		b.expect()
		b.wait(1)
		b.expect(prepare(1))
	}
	b.answer(1, "")
	b.wait(time.Hour)
	b.expect()
	// An unanswered request also counts as a failure.
	b.r.Greeted(b.now, true)
	b.expect(prepare(1))
	b.wait(PrepareTimeout)
	b.expect()
	b.wait(prepareBackoff)
	b.expect(prepare(1))
}

// A new connection repeats all requests. One interrupted twice in a row backs off.
func TestPrefetchAfterReconnect(t *testing.T) {
	b := standing(t)
	b.ready[other] = 1
	b.expect(prepare(1))
	b.answer(1, "")
	for range 3 {
		b.r.Greeted(b.now, true)
		b.expect(prepare(1))
		b.answer(1, "no")
	}
	b.r.Greeted(b.now, true)
	b.expect(prepare(1))
	b.r.Greeted(b.now, true) // runnerd restarts
	b.expect(prepare(1))
	b.r.Greeted(b.now, true) // runnerd restarts again
	b.expect()
	b.r.Greeted(b.now, false)
	b.expect()
	b.wait(prepareBackoff)
	b.expect(prepare(1))
	b.r.Unsent(b.lastAction[0]) // the ring was full
	b.expect(prepare(1))
	for range 5 { // a repeated hello, as after a policy change, interrupts nothing
		b.r.Greeted(b.now, false)
		b.expect(prepare(1))
	}
	b.answer(1, "")
	b.r.Greeted(b.now, false)
	b.expect(prepare(1))
	b.answer(1, "")
}

// Prefetching is suppressed while starts are held, for frozen or failed workloads, without runnerd support or the
// environment, and where it is not needed.
func TestPrefetchSuppressed(t *testing.T) {
	for name, change := range map[string]func(b *bench){
		"hold":          func(b *bench) { b.hold = true },
		"not sure":      func(b *bench) { b.unsure = true },
		"frozen":        func(b *bench) { b.frozen = true },
		"not startable": func(b *bench) { b.unready = true },
		"halted":        func(b *bench) { b.halted = true },
		"refused":       func(b *bench) { b.actual = []Actual{instance(1, Denied)}; b.hold = true },
		"process":       func(b *bench) { b.spec(func(s *workload.Spec) { s.Runtime = workload.RuntimeProcess }) },
		"drained":       func(b *bench) { b.moveTo(other) },
		"everywhere":    func(b *bench) { b.spec(func(s *workload.Spec) { s.Replicas = 2 }); b.hold = true },
	} {
		b := standing(t)
		b.ready[other] = 1
		change(b)
		for range 3 {
			b.expect()
			b.wait(FailoverPrefetchDelay)
		}
		if n := b.r.Preparations(); n != 0 {
			t.Errorf("%s: %d are known", name, n)
		}
		if name == "hold" {
			b.hold = false
			b.expect(prepare(1))
			b.answer(1, "")
			b.hold = true
			b.expect()
			b.hold = false
			b.expect() // the prefetch is still remembered
		}
	}
}

// At most 16 requests are outstanding, four of them for failover. Updates go first.
func TestPrefetchConcurrencyLimit(t *testing.T) {
	b := standing(t)
	first := b.workloads[0]
	b.workloads = b.workloads[:0]
	for i := range 60 {
		w := first
		w.KeyHash = uint64(100 + i)
		b.workloads = append(b.workloads, w)
	}
	b.ready[other] = 1
	plan := b.planner.Compute(b.cells, b.workloads)
	var updates []InstanceID
	for i := range b.workloads {
		spec := *b.workloads[i].Spec
		if plan.Of(b.workloads[i].KeyHash)[0].Cell == self {
			spec.Ports = []workload.Port{{Host: uint16(1000 + i), Container: 80}}
			b.workloads[i].Spec = &spec
			b.actual = append(b.actual, Actual{ID: InstanceID{b.workloads[i].KeyHash, 0, 7}, State: Ready})
			updates = append(updates, InstanceID{b.workloads[i].KeyHash, 0, 1})
		}
	}
	if len(updates) < PreparesMax+4 || len(b.workloads)-len(updates) < 8 {
		t.Fatalf("%d updates of %d", len(updates), len(b.workloads))
	}
	asked := map[InstanceID]bool{}
	under := 0
	step := func() (news, failoverPrefetches int) {
		for _, a := range b.r.Run(b.now, b.input()) {
			if a.Kind == Prepare {
				if asked[a.ID] {
					t.Fatalf("%+v is asked for twice", a.ID)
				}
				asked[a.ID] = true
				under++
				news++
				if p, _ := b.r.Preparation(a.ID); !p.ForUpdate {
					failoverPrefetches++
				}
			}
		}
		if under > PreparesMax {
			t.Fatalf("%d in flight", under)
		}
		return news, failoverPrefetches
	}
	if news, failoverPrefetches := step(); news != PreparesMax || failoverPrefetches != 0 {
		t.Errorf("%d, %d of them for failover", news, failoverPrefetches)
	}
	total := PreparesMax
	for range 200 {
		for id := range asked {
			if p, ok := b.r.Preparation(id); ok && p.Asked {
				b.r.Prepared(b.now, id, "no")
				under--
				break
			}
		}
		news, _ := step()
		total += news
		b.wait(time.Millisecond)
	}
	if total != len(b.workloads) || under != 0 {
		t.Errorf("%d of %d were requested, %d in flight", total, len(b.workloads), under)
	}
	// With only failover prefetches, four are in flight.
	b = standing(t)
	b.ready[other] = 1
	b.workloads = b.workloads[:0]
	for i := range 60 {
		w := first
		w.KeyHash = uint64(100 + i)
		b.workloads = append(b.workloads, w)
	}
	asked, under = map[InstanceID]bool{}, 0
	b.rankAllFirst(other)
	if news, _ := step(); news != failoverPrefetchesMax {
		t.Errorf("%d concurrent failover prefetches", news)
	}
}

// rankAllFirst leaves only workloads of which the cell has the replica.
func (b *bench) rankAllFirst(cell wire.CellID) {
	plan := b.planner.Compute(b.cells, b.workloads)
	kept := b.workloads[:0]
	for _, w := range b.workloads {
		if plan.Of(w.KeyHash)[0].Cell == cell {
			kept = append(kept, w)
		}
	}
	b.workloads = kept
}

// An outdated prefetch is withdrawn at once so that it does not delay the current one.
func TestOutdatedPrefetchIsWithdrawn(t *testing.T) {
	b := standing(t)
	b.ready[other] = 1
	b.expect(prepare(1))
	b.workloads[0].Digest, b.ready[other] = 2, 2
	b.expect(prepare(2), withdraw(1))
	if d := b.r.Deadline(); d != b.now {
		t.Errorf("deadline in %v, want the queued prefetch to be requested now", d.Sub(b.now))
	}
	if _, ok := b.r.Preparation(InstanceID{10, 0, 1}); ok || b.r.Preparations() != 1 {
		t.Error("the previous version's prefetch was not dropped")
	}
	if b.r.Prepared(b.now, InstanceID{10, 0, 1}, "") || b.r.Prepared(b.now, InstanceID{10, 0, 3}, "") {
		t.Error("an unexpected result was accepted")
	}
	b.workloads = nil
	b.expect(withdraw(2))
	b.expect()
}

// An update's prefetch continues while starts are held or other replicas update first.
// Covers: F75.
func TestHoldKeepsPrefetch(t *testing.T) {
	for _, pause := range []func(b *bench, is bool){
		func(b *bench, is bool) { b.hold = is }, func(b *bench, is bool) { b.unsure = is },
		func(b *bench, is bool) { b.unready = is },
	} {
		b := updating(t)
		b.expect(prepare(1))
		pause(b, true)
		b.expect()
		pause(b, false)
		b.expect()
		b.answer(1, "")
		b.expect(stop(7))
	}
}

func withdraw(digest uint64) Action {
	return Action{Kind: Withdraw, ID: InstanceID{10, 0, digest}}
}

// An unneeded prefetch is withdrawn once, unless the instance exists, the connection changed or the workload is frozen.
func TestUnneededPrefetchIsWithdrawn(t *testing.T) {
	prepared := func() *bench {
		b := standing(t)
		b.ready[other] = 1
		b.expect(prepare(1))
		b.answer(1, "")
		b.expect()
		return b
	}
	b := prepared()
	b.workloads = nil
	b.expect(withdraw(1))
	b.r.Unsent(withdraw(1))
	b.expect(withdraw(1))
	b.expect()

	b = prepared()
	b.moveTo(self)
	b.expect(start(1))
	b.actual = []Actual{instance(1, Ready)}
	b.expect()

	b = prepared()
	b.r.Greeted(b.now, true)
	b.workloads = nil
	b.expect()

	b = prepared()
	b.r.Greeted(b.now, false) // the same runnerd still pins the image
	b.workloads = nil
	b.expect(withdraw(1))

	b = prepared()
	b.frozen = true
	b.expect()
	if b.r.Preparations() != 1 {
		t.Error("it is forgotten")
	}
}

// A deliberately removed image is reported and refetched only after a long backoff.
func TestRemovedImageIsNotPrefetched(t *testing.T) {
	b := standing(t)
	b.ready[other] = 1
	b.expect(prepare(1))
	b.answer(1, "")
	b.expect()
	b.answer(1, "it was removed")
	if p, _ := b.r.Preparation(InstanceID{10, 0, 1}); p.Done || p.Failure != "it was removed" {
		t.Errorf("%+v", p)
	}
	b.wait(prepareBackoffMax - 1)
	b.expect()
	b.wait(1)
	b.expect(prepare(1))
}

// The old instance serves however often the prefetch fails.
// Covers: F75.
func TestFailedPrefetchKeepsOldInstance(t *testing.T) {
	for _, change := range []func(*workload.Spec){
		func(s *workload.Spec) {},
		func(s *workload.Spec) { s.Volumes = []workload.Volume{{Name: "v", MountPath: "/v"}} },
		func(s *workload.Spec) { s.Stateful = true },
	} {
		b := updating(t)
		b.spec(change)
		b.expect(prepare(1))
		b.wait(time.Second)
		b.expect()
		for range 20 {
			b.answer(1, "no such image")
			b.wait(prepareBackoffMax)
			b.expect(prepare(1))
		}
		b.wait(PrepareTimeout) // an unanswered request times out
		b.expect()
		b.wait(prepareBackoffMax)
		b.expect(prepare(1))
		b.answer(1, "")
		b.expect(stop(7))
		b.actual = nil
		b.expect(start(1))
		b.actual = []Actual{instance(1, Starting)}
		b.expect()
		if n := b.r.Preparations(); n != 0 {
			t.Errorf("%d are known", n)
		}
	}
}

// Covers: F75.
func TestUnansweredPrefetchStopsNothing(t *testing.T) {
	b := updating(t)
	b.expect(prepare(1))
	b.wait(PrepareTimeout)
	b.expect()
	b.wait(prepareBackoff)
	b.expect(prepare(1))
	b.answer(1, "")
	b.expect(stop(7))
}

// A denial completes a prefetch, and a failed rollout keeps retrying. Instances that are not serving, processes and
// older helpers skip prefetching.
// Covers: F75.
func TestPrefetchSpecialCases(t *testing.T) {
	b := updating(t)
	b.expect(prepare(1))
	b.actual = append(b.actual, instance(1, Denied))
	b.expect()
	if n := b.r.Preparations(); n != 0 {
		t.Errorf("%d are known after the refusal", n)
	}
	b = updating(t)
	b.halted = true
	b.expect() // nothing was known before it failed
	b.halted = false
	b.expect(prepare(1))
	b.answer(1, "no such image")
	b.halted = true
	b.wait(prepareBackoff)
	b.expect(prepare(1))
	b.answer(1, "")
	b.expect()
	b.halted = false
	b.expect(stop(7))

	b = updating(t)
	b.actual[0].State = Backoff
	b.expect(stop(7))
	b = updating(t)
	b.spec(func(s *workload.Spec) { s.Runtime = workload.RuntimeProcess })
	b.expect(prepare(1))
}

// Workloads beyond PreparationsMax are fetched at start instead.
func TestPrefetchTableIsBounded(t *testing.T) {
	b := standing(t)
	first := b.workloads[0]
	b.workloads = b.workloads[:0]
	for i := range 3 * PreparationsMax {
		w := first
		w.KeyHash = uint64(100 + i)
		b.workloads = append(b.workloads, w)
	}
	b.rankAllFirst(other)
	if len(b.workloads) <= PreparationsMax {
		t.Fatal(len(b.workloads))
	}
	b.ready[other] = 1
	b.r.Run(b.now, b.input())
	if n := b.r.Preparations(); n != PreparationsMax {
		t.Errorf("%d", n)
	}
}

func TestIdlePrefetchDoesNotAllocate(t *testing.T) {
	b := standing(t)
	b.ready[other] = 1
	in := b.input()
	b.r.Run(b.now, in)
	b.answer(1, "")
	if n := testing.AllocsPerRun(20, func() {
		if got := b.r.Run(b.now, in); len(got) != 0 {
			t.Fatal(fmt.Sprint(got))
		}
	}); n != 0 {
		t.Errorf("%v allocations", n)
	}
	if b.r.Deadline() == clock.Never {
		t.Error("the prefetch was never retried")
	}
}
