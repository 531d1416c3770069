package sim

import (
	"bytes"
	"fmt"
	"slices"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// Replays from spoofed addresses are amplified at most threefold.
// Covers: F14.
func TestAddressesUnderReplay(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(20) {
		w := form(t, Options{Seed: seed, Cells: 4, Network: NetworkOptions{Loss: 0.1}})
		w.AddChecker(checkAmplification())
		for round := range 4 {
			w.spoof(w.Node(round), 20*time.Second)
			w.Node(round).Set("spread.a", Spec(1+round, "/bin/a"), api.ExpectAny, nil)
			run(t, w, 10*time.Second)
			w.Node(round).Kill() // it forgets its replay windows
			w.Node(round).Boot()
			run(t, w, 20*time.Second)
		}
	}
}

// Nothing that an operator wrote can be read from the wire.
// Covers: F17.
func TestNothingIsReadable(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 3})
	secret := []byte("planted-in-the-spec")
	w.network.tap = func(_, _ *Node, datagram []byte) {
		if bytes.Contains(datagram, secret) || bytes.Contains(datagram, []byte("spread.hidden")) {
			t.Fatal("a datagram shows the configuration")
		}
	}

	w.Node(0).Set("spread.hidden", Spec(2, "/bin/"+string(secret)), api.ExpectAny, nil)
	run(t, w, time.Minute)
	w.Node(1).PowerOff()
	w.Node(1).Wipe()
	w.Node(1).Boot()
	run(t, w, 10*time.Millisecond)
	w.Node(1).Connect(w.Node(0))
	run(t, w, 2*time.Minute)
	if entries, _ := value(w.Node(1), "spread.hidden"); entries != 1 {
		t.Fatal("the workload did not arrive")
	}
}

// One cell's write flood must not starve other writers. A flood enables the 50 ms batching window, so the limits allow
// one window for the median and two for the maximum.
// Covers: F18.
func TestFloodOfOneActor(t *testing.T) {
	t.Parallel()
	latency := func(seed uint64, flood bool) (times []time.Duration) {
		w := form(t, Options{Seed: seed, Cells: 8})
		run(t, w, 15*time.Second)
		if flood {
			var write func()
			number := 0
			write = func() {
				number++
				w.Node(7).Set(fmt.Sprintf("spread.f%d", number%200), Spec(0, fmt.Sprintf("/bin/%d", number)), api.ExpectAny, nil)
				w.After(2*time.Millisecond, write)
			}

			write()
			run(t, w, 10*time.Second)
		}

		for i := range 20 {
			run(t, w, 300*time.Millisecond)
			key := fmt.Sprintf("spread.o%d", i)
			w.Node(i%7).Set(key, Spec(0, "/bin/a"), api.ExpectAny, nil)

			times = append(times, until(t, w, 20*time.Second, key+" everywhere", func() bool {
				for _, n := range w.Nodes() {
					if entries, _ := value(n, key); entries == 0 {
						return false
					}
				}
				return true
			}))
		}

		return times
	}

	const company = 50 * time.Millisecond
	var quiet, flooded []time.Duration
	for _, seed := range seeds(3) {
		quiet, flooded = append(quiet, latency(seed, false)...), append(flooded, latency(seed, true)...)
	}

	slices.Sort(quiet)
	slices.Sort(flooded)
	middle, last := len(quiet)/2, len(quiet)-1
	t.Logf("of %d writes: median %v quiet, %v under a flood of 500 writes/s; longest %v and %v", len(quiet),
		quiet[middle], flooded[middle], quiet[last], flooded[last])
	if flooded[middle] >= 2*quiet[middle]+company || flooded[last] >= 2*(quiet[last]+company) {
		t.Fatal("a flood delays others")
	}
}

// A quiet cluster sends a probe and an answer per cell and second, and little else (AVAIL-4).
// Covers: AVAIL-4, F60.
func TestQuietCluster(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for _, cells := range []int{2, 5, 20} {
		w := form(t, Options{Seed: 1, Cells: cells})
		run(t, w, 10*time.Minute)
		before, _ := w.Traffic()
		run(t, w, 10*time.Minute)
		after, _ := w.Traffic()
		rate := float64(after-before) / 600 / float64(cells)
		t.Logf("%d cells: %.2f datagrams per cell and second", cells, rate)
		if rate > 2.5 {
			t.Errorf("%d cells: %.2f datagrams per cell and second", cells, rate)
		}
	}
}

// withoutGossip drops deltas, so that anti-entropy has to do everything.
func withoutGossip(w *World) {
	w.network.drop = func(_, _ *Node, datagram []byte) bool { return wire.Type(datagram[1]) == wire.TypeDelta }
}

// Under steady writes and without gossip, every write is everywhere within two rounds.
// Covers: F52.
func TestAntiEntropyAlone(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 5})
	run(t, w, 15*time.Second)
	withoutGossip(w)
	written := make(map[string]time.Duration)
	number := 0
	stop := w.Now() + 30*time.Second
	var write func()

	write = func() {
		if w.Now() > stop {
			return
		}

		key := fmt.Sprintf("spread.k%d", number)
		number++
		w.Node(number%5).Set(key, Spec(0, "/bin/a"), api.ExpectAny, func(r cell.Response) {
			if r.Status == api.OK {
				written[key] = w.Now()
			}
		})

		w.After(20*time.Millisecond, write)
	}

	write()
	run(t, w, 30*time.Second)
	const round, session = 30 * time.Second, 5 * time.Second
	took := until(t, w, 2*round+session, "every write everywhere", func() bool { return settled(w) })
	t.Logf("every write is everywhere %v after the last one", took)
	if len(written) < 1200 {
		t.Fatalf("only %d of %d writes were accepted", len(written), number)
	}

	for key := range written {
		if entries, _ := value(w.Node(3), key); entries != 1 {
			t.Fatalf("%s is missing", key)
		}
	}
}

// A partition heals through anti-entropy alone, even with peers that were declared dead.
// Covers: F54.
func TestPartitionHealsWithoutGossip(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(5) {
		w := form(t, Options{Seed: seed, Cells: 6})
		run(t, w, 15*time.Second)
		w.Partition(func(i int) int { return i % 2 })
		run(t, w, 5*time.Minute)
		w.Node(0).Set("spread.a", Spec(0, "/bin/a"), api.ExpectAny, nil)
		w.Node(1).Set("spread.b", Spec(0, "/bin/b"), api.ExpectAny, nil)
		run(t, w, time.Second)
		withoutGossip(w)
		w.Heal()
		took := until(t, w, 4*time.Minute, "one state", func() bool { return settled(w) && w.Formed() })
		t.Logf("seed %d: healed in %v", seed, took)
	}
}

// Healing an even partition takes few status writes, because each cell refutes only for itself.
// Covers: F47.
func TestHealOf50(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 50})
	run(t, w, 20*time.Second)
	w.Partition(func(i int) int { return i % 2 })
	run(t, w, 40*time.Second)
	writes := 0

	w.AddChecker(&Checker{Name: "writes", Write: func(_ *World, _ *Node, record *wire.Record) error {
		if schema.CategoryOf(record.Name) == schema.Status {
			writes++
		}
		return nil
	}})

	w.Heal()
	until(t, w, 2*time.Minute, "one cluster again", func() bool { return w.Formed() && settled(w) })
	t.Logf("%d status writes of 50 cells", writes)
	if writes > 100 {
		t.Fatalf("%d status writes after the heal: more than 2 per cell", writes)
	}
}

// If key limits differ, writes are rejected before the smallest store is full, so all stores stay equal.
// Covers: F50.
func TestSmallestCellLimitsAll(t *testing.T) {
	t.Parallel()
	w := world(t, Options{Seed: 1, Cells: 3})
	w.Node(1).keysMax = 100
	if err := w.Form(30 * time.Second); err != nil {
		t.Fatal(err)
	}

	run(t, w, 15*time.Second)
	refused := false
	for i := range 150 {
		w.Node(0).Set(fmt.Sprintf("spread.k%d", i), Spec(0, "/bin/a"), api.ExpectAny, func(r cell.Response) {
			refused = refused || r.Errno == api.ErrorNoSpace
		})
		run(t, w, 20*time.Millisecond)
	}

	run(t, w, 10*time.Second)
	if !refused {
		t.Fatal("150 keys fit into a cell for 100")
	}
	if !settled(w) || w.Node(1).cell.Store().Degraded() {
		t.Fatal("the states differ or the small cell is degraded")
	}
}

// A write supersedes all earlier ones, even if their writers do not fit in one record's context.
// Covers: F49.
func TestFortyActorsOfOneKey(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 40})
	oracle := newOracle(w)
	w.AddChecker(oracle.checker())
	run(t, w, 15*time.Second)

	for i := range 40 {
		w.Node(i).Set("spread.a", Spec(0, fmt.Sprintf("/bin/%d", i)), api.ExpectAny, nil)
		run(t, w, time.Second)
	}

	w.Node(7).Set("spread.a", Spec(0, "/bin/last"), api.ExpectAny, nil)
	until(t, w, 2*time.Minute, "the last value everywhere", func() bool {
		for _, n := range w.Nodes() {
			if entries, single := value(n, "spread.a"); entries != 1 || single != string(Spec(0, "/bin/last")) {
				return false
			}
		}
		return settled(w)
	})
	if err := w.CheckSettled(); err != nil {
		t.Fatal(err)
	}
}
