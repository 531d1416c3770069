package sim

import (
	"slices"
	"testing"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/store/schema"
)

// Regression tests for bugs that random scenarios found. They do not depend on the seed.

// A cell that rejoins through a member that missed its write must not report that write as superseded.
// Covers: F45, F8.
func TestRejoinedCellKeepsItsLostWrites(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(5) {
		w := form(t, Options{Seed: seed, Cells: 3})
		run(t, w, 15*time.Second)
		missed, author, keeper := w.Node(0), w.Node(1), w.Node(2)
		w.Isolate(missed)
		run(t, w, 15*time.Second)
		author.Set("spread.b", spec(t, 1, "/bin/b"), api.ExpectAny, nil)
		run(t, w, 10*time.Second)
		author.Command(cell.Request{Code: api.CodeLeave, Payload: []byte{0, 5}}, func(cell.Response) {})
		until(t, w, 20*time.Second, "left", func() bool { return author.cell.ClusterID() != w.cluster })
		w.Isolate(keeper)
		run(t, w, time.Second)
		author.Connect(missed)
		until(t, w, 30*time.Second, "joined again", func() bool {
			return author.cell.ClusterID() == w.cluster && author.cell.Phase() == cell.Active
		})
		run(t, w, time.Second)
		w.Heal()
		until(t, w, 3*time.Minute, "equal state", func() bool { return w.Formed() && settled(w) })

		for _, n := range w.Nodes() {
			if _, got := value(n, "spread.b"); got != string(spec(t, 1, "/bin/b")) {
				t.Fatalf("seed %d: n%d has lost spread.b", seed, n.Index)
			}
		}
	}
}

// everywhere reports whether all machines that are up hold exactly one value of a key, the given one.
func everywhere(w *World, key string, want []byte) func() bool {
	return func() bool {
		for _, n := range w.Nodes() {
			if entries, got := value(n, key); n.Up() && (entries != 1 || got != string(want)) {
				return false
			}
		}
		return true
	}
}

// A self-owned write must not advance the stability vector past a pending operator write, which would then be rejected
// as superseded.
// Covers: F45, F157.
func TestPendingWriteIsNotStable(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(3) {
		w := form(t, Options{Seed: seed, Cells: 3})
		run(t, w, 15*time.Second)
		n := w.Node(1)
		n.Set("spread.web", spec(t, 3, "/bin/a"), api.ExpectAny, nil)
		until(t, w, 15*time.Second, "3 replicas", func() bool { return running(w) == 3 })
		run(t, w, 15*time.Second)
		n.disk.latency = 500 * time.Millisecond
		n.Set("spread.slow", spec(t, 0, "/bin/b"), api.ExpectAny, nil)
		run(t, w, 10*time.Millisecond)
		n.Host().exit(0, 0) // its endpoint changes
		run(t, w, 5*time.Second)
		if !everywhere(w, "spread.slow", spec(t, 0, "/bin/b"))() {
			t.Fatalf("seed %d: an acknowledged write is lost", seed)
		}
	}
}

// A cell restored from a backup must not declare its writes stable before it has synced.
// Covers: F1, F45.
func TestRestoredCellIsNotStableBeforeSync(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(3) {
		w := form(t, Options{Seed: seed, Cells: 3})
		run(t, w, 15*time.Second)
		n := w.Node(1)
		w.Apply(Fault{Verb: Backup, Node: 1})

		for i := range 5 {
			n.Set("spread.a", spec(t, 0, "/bin/"+string(rune('a'+i))), api.ExpectAny, nil)
			run(t, w, time.Second)
		}

		run(t, w, 15*time.Second)
		w.Isolate(n)
		w.Apply(Fault{Verb: Restore, Node: 1, For: 3 * time.Second})
		run(t, w, 6*time.Minute) // after five minutes it proceeds alone
		w.Heal()
		run(t, w, 3*time.Minute)
		if !everywhere(w, "spread.a", spec(t, 0, "/bin/e"))() || !w.Formed() {
			t.Fatalf("seed %d: the last write before the restore is lost: %s", seed, w.describe())
		}
	}
}

// If both sides of a partition forget each other, an operator's connect must reunite them (sim seed 10026).
// Covers: F54.
func TestConnectHealsMutualForgetting(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(3) {
		w := form(t, Options{Seed: seed, Cells: 4})
		run(t, w, 15*time.Second)
		w.Partition(func(i int) int { return i % 2 })
		run(t, w, 20*time.Second)

		for _, pair := range [][2]int{{0, 1}, {0, 3}, {1, 0}, {1, 2}} {
			w.Apply(Fault{Verb: Forget, Node: pair[0], Other: pair[1]})
			run(t, w, 100*time.Millisecond)
		}

		run(t, w, 20*time.Second)
		w.Heal()
		run(t, w, time.Minute)
		w.Node(0).Connect(w.Node(1))
		run(t, w, 30*time.Second)

		for _, n := range w.Nodes() { // a cell that learned of its removal indirectly may still be alone
			if n.cell.AliveCount() < 4 {
				n.Connect(w.Node((n.Index + 1) % 4))
			}
		}

		until(t, w, 2*time.Minute, "one cluster", func() bool { return w.Formed() && settled(w) })
	}
}

// A cell that lost its saved peers syncs with any member that contacts it.
// Covers: F4.
func TestCellWithoutSavedPeersRecovers(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(3) {
		w := form(t, Options{Seed: seed, Cells: 3})
		run(t, w, time.Second)
		n := w.Node(0)
		n.Kill()
		n.disk.peers, n.disk.snapshot, n.disk.writes = nil, nil, nil
		run(t, w, time.Minute)
		n.Boot()
		until(t, w, 3*time.Minute, "back in the cluster", func() bool { return w.Formed() && settled(w) })
	}
}

// The first cell is restored from a backup made before any join. The cluster's newer values overwrite its keys, so it
// must republish them.
// Covers: F1.
func TestRestoreFromBeforeFirstJoin(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(3) {
		w := world(t, Options{Seed: seed, Cells: 3})
		firstCell := w.Node(0)
		firstCell.Boot()
		run(t, w, 12*time.Second)
		w.Apply(Fault{Verb: Backup, Node: 0})
		if err := w.Form(30 * time.Second); err != nil {
			t.Fatal(err)
		}

		for range 3 {
			run(t, w, 15*time.Second)
			firstCell.Kill()
			firstCell.Boot()
		}

		run(t, w, 15*time.Second)
		w.Apply(Fault{Verb: Restore, Node: 0, For: 2 * time.Second})
		run(t, w, 2*time.Minute)
		for _, n := range w.Nodes() {
			if cells := statusOf(t, n).Cells; len(cells) != 3 || slices.ContainsFunc(cells, func(c api.CellInfo) bool { return !c.InPlacement }) {
				t.Fatalf("seed %d: n%d does not place on all cells: %s", seed, n.Index, w.describe())
			}
		}
	}
}

// The capacity reserved for a conflict does not depend on the order in which values arrived (EXEC-2).
// Covers: EXEC-2, F57.
func TestConflictPlanIsOrderIndependent(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(5) {
		w := form(t, Options{Seed: seed, Cells: 4})
		run(t, w, 15*time.Second)
		w.Partition(func(i int) int { return i % 2 })
		w.Node(0).Set("spread.web", spec(t, 1, "/bin/a"), api.ExpectAny, nil)
		w.Node(1).Set("spread.web", spec(t, 4, "/bin/b"), api.ExpectAny, nil)
		run(t, w, 3*time.Second)
		w.Heal()
		until(t, w, time.Minute, "conflict everywhere", func() bool { return settled(w) && len(w.conflicts()) == 1 })
		run(t, w, 15*time.Second)
		w.Node(2).Kill()
		w.Node(2).Boot()
		run(t, w, 30*time.Second)
		if !settled(w) {
			t.Fatalf("seed %d: states differ", seed)
		}

		for _, n := range w.Nodes() {
			if err := samePlan(w.Node(0), n, false); err != nil {
				t.Fatalf("seed %d: %v", seed, err)
			}
		}
	}
}

// Covers: F8.
func TestForcedLeaveStopsConflictedWorkload(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(3) {
		w := form(t, Options{Seed: seed, Cells: 3})
		run(t, w, 15*time.Second)
		w.Node(0).Set("spread.web", spec(t, 3, "/bin/a"), api.ExpectAny, nil)
		until(t, w, 15*time.Second, "3 replicas", func() bool { return running(w) == 3 })
		run(t, w, 5*time.Second)
		w.Isolate(w.Node(0))
		w.Node(0).Set("spread.web", spec(t, 3, "/bin/b"), api.ExpectAny, nil)
		w.Node(1).Set("spread.web", spec(t, 3, "/bin/c"), api.ExpectAny, nil)
		run(t, w, 500*time.Millisecond)
		w.Heal()
		until(t, w, time.Minute, "conflict", func() bool { return settled(w) && len(w.conflicts()) == 1 })
		leaver := w.Node(2)
		leaver.Command(cell.Request{Code: api.CodeLeave, Payload: []byte{0, 5, 1}}, func(cell.Response) {})
		until(t, w, time.Minute, "left", func() bool { return leaver.cell.ClusterID() != w.cluster })
		run(t, w, time.Second)
		if len(leaver.Running()) != 0 || len(w.Node(0).Running()) != 1 || len(w.Node(1).Running()) != 1 {
			t.Fatalf("seed %d: %s", seed, w.describe())
		}
	}
}

// A joiner killed right after joining finds its cluster again through the saved seed.
// Covers: F4.
func TestJoinerKilledAtOnceComesBack(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(10) {
		w := form(t, Options{Seed: seed, Cells: 2})
		run(t, w, 15*time.Second)
		joiner := w.AddNode()
		joiner.Boot()
		run(t, w, time.Second)
		joiner.Connect(w.Node(0))
		until(t, w, 10*time.Second, "in", func() bool { return joiner.cell.ClusterID() == w.cluster })
		w.Isolate(joiner)
		run(t, w, 20*time.Millisecond)
		joiner.Kill()
		w.Heal()
		run(t, w, time.Second)
		joiner.Boot()
		until(t, w, 30*time.Second, "back in the cluster", func() bool { return w.Formed() && settled(w) })
	}
}

// Instance reports are gossiped immediately, not at the next timer.
// Covers: ARCH-3, F101.
func TestEndpointsAreSpreadAtOnce(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(5) {
		w := form(t, Options{Seed: seed, Cells: 3})
		run(t, w, 15*time.Second)
		w.Node(0).Set("spread.web", spec(t, 1, "/bin/a"), api.ExpectAny, nil)
		until(t, w, 15*time.Second, "1 replica", func() bool { return running(w) == 1 })
		run(t, w, 20*time.Second)

		for _, n := range w.Nodes() {
			if len(n.Running()) == 0 {
				continue
			}

			n.Host().exit(0, 0)
			key := n.EndpointKey("spread.web")
			until(t, w, 20*time.Millisecond, "all cells know of the exit", func() bool {
				for _, m := range w.Nodes() {
					register, _ := m.cell.Store().Get([]byte(key))
					raw, _ := register.Live()
					endpoint, err := schema.ParseCellEndpoint(raw)
					if err != nil || len(endpoint.Instances) != 1 || endpoint.Instances[0].State != schema.EndpointBackoff {
						return false
					}
				}

				return true
			})
		}
	}
}
