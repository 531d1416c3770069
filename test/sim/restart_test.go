package sim

import (
	"slices"
	"testing"
	"time"

	"colloid.net/meshd/cell"
	"colloid.net/meshd/workloads/runstate"
)

// A restarted meshd syncs immediately, without waiting for the anti-entropy interval.
// Covers: F4.
func TestRestartedCellIsActiveWithinASecond(t *testing.T) {
	t.Parallel()
	var times []time.Duration
	for _, seed := range seeds(8) {
		w := form(t, Options{Seed: seed, Cells: 3})
		run(t, w, 12*time.Second)
		for round := range 9 {
			n := w.Node(round % 3)
			n.Kill()
			run(t, w, time.Duration(50+round*150)*time.Millisecond)
			n.Boot()
			times = append(times, until(t, w, 40*time.Second, "active", func() bool { return phases(w) == 3 }))
			run(t, w, time.Duration(round)*2*time.Second)
		}
	}

	slices.Sort(times)
	t.Logf("median %v, p90 %v, max %v", times[len(times)/2], times[len(times)*9/10], times[len(times)-1])
	if times[len(times)-1] > time.Second {
		t.Errorf("slowest restart took %v", times[len(times)-1])
	}
}

// Two cells restart from snapshots that are older than a workload. The first calls the second, which is still down, and
// meanwhile gets the workload from a third cell. That call describes the state without the workload, so the second cell
// must not end its boot on it and take the workload for deleted.
func TestSessionBegunWhileBootingEndsNoBoot(t *testing.T) {
	t.Parallel()
	const reordersCalls = 134 // the stale call arrives after a newer one
	for _, seed := range append(seeds(20), reordersCalls) {
		w := form(t, Options{Seed: seed, Cells: 3})
		run(t, w, 12*time.Second)
		informed, first, second := w.Node(0), w.Node(1), w.Node(2)
		informed.Set("spread.web", Spec(3, "/bin/web"), 0, nil)
		until(t, w, 10*time.Second, "three instances", func() bool { return running(w) == 3 })
		run(t, w, 200*time.Millisecond)
		survivor := second.host.sorted()[0]

		// A cell that has just become active opens a session with its successor.
		informed.Kill()
		informed.Boot()
		until(t, w, 40*time.Second, "the third cell to be active", func() bool { return phases(w) == 3 })
		first.Kill()
		second.Kill()
		w.Cut(informed, second)
		w.Cut(second, informed)
		first.Boot()
		until(t, w, 40*time.Second, "the first cell to be active", func() bool { return phases(w) == 2 })
		second.Boot()
		until(t, w, 40*time.Second, "the second cell to be active", func() bool { return phases(w) == 3 })
		if entries, _ := value(second, "spread.web"); entries == 0 {
			t.Fatalf("seed %d: the cell is active without the workload", seed)
		}

		run(t, w, time.Second)
		if survivor.state != runstate.Ready {
			t.Fatalf("seed %d: the instance is %v", seed, survivor.state)
		}
	}
}

// After a power cut, one cell is back before the others. The first of those to answer knows as little as it does.
func TestEarlyCellWaitsForAllLateOnes(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 3})
	run(t, w, 12*time.Second)
	informed, early, stale := w.Node(0), w.Node(1), w.Node(2)
	informed.Set("spread.web", Spec(3, "/bin/web"), 0, nil)
	until(t, w, 10*time.Second, "three instances", func() bool { return running(w) == 3 })

	for _, n := range w.Nodes() {
		n.Kill()
	}

	early.Boot()
	run(t, w, 18*time.Second)
	stale.Boot()
	run(t, w, 3*time.Second)
	informed.Boot()
	until(t, w, time.Minute, "the early cell to be active", func() bool { return early.cell.Phase() == cell.Active })
	if entries, _ := value(early, "spread.web"); entries == 0 {
		t.Fatal("the cell is active without the workload")
	}
}

// Cells free a tombstone at different times. If one that has freed it writes the key again, the others must not take the
// tombstone for a concurrent deletion until their next periodic session.
func TestWriteAfterFreedTombstoneIsNoConflict(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 2})
	deleter, writer := w.Node(0), w.Node(1)
	hasKey := func(n *Node) bool {
		_, found := n.cell.Store().Get([]byte("spread.web"))
		return found
	}

	examined := 0
	for range 8 {
		deleter.Set("spread.web", Spec(0, "/bin/web"), 0, nil)
		run(t, w, 7*time.Second)
		deleter.Delete("spread.web")
		until(t, w, time.Hour, "a cell to free the tombstone", func() bool { return !hasKey(writer) || !hasKey(deleter) })
		if hasKey(deleter) {
			examined++
			writer.Set("spread.web", Spec(0, "/bin/again"), 0, nil)
			run(t, w, time.Second)
			if entries, _ := value(deleter, "spread.web"); entries != 1 {
				t.Fatalf("the key has %d entries", entries)
			}
			writer.Delete("spread.web")
		}

		until(t, w, time.Hour, "both to free it", func() bool { return !hasKey(writer) && !hasKey(deleter) })
		deleter, writer = writer, deleter
	}

	if examined == 0 {
		t.Error("the writer never was the first to free the tombstone")
	}
}

// Whichever peer a booting cell tries first, the one that it cannot reach must not keep it from the other.
func TestBootPassesOverAnUnreachablePeer(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(8) {
		w := form(t, Options{Seed: seed, Cells: 3})
		run(t, w, 15*time.Second)
		booting, reachable := w.Node(0), w.Node(1)
		booting.Kill()
		w.cutOff(booting)
		booting.Boot()
		run(t, w, 5*time.Second)

		w.Mend(booting, reachable)
		w.Mend(reachable, booting)
		until(t, w, 10*time.Second, "the cell to be active", func() bool { return phases(w) == 3 })
	}
}
