package sim

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/store/schema"
)

// An unconfigured machine forms a one-cell cluster, and another can join it with a single address (BOOT-1, BOOT-2).
// Covers: BOOT-1, BOOT-2.
func TestClusterForms(t *testing.T) {
	t.Parallel()
	for _, cells := range []int{1, 2, 3, 10} {
		for _, seed := range seeds(3) {
			w := form(t, Options{Seed: seed, Cells: cells})
			until(t, w, 10*time.Second, "equal state", func() bool { return settled(w) })
		}
	}
}

// Same seed, same run, byte for byte.
func TestSimIsDeterministic(t *testing.T) {
	t.Parallel()
	timeline := func() []byte {
		var out bytes.Buffer
		w := New(Options{
			Seed: 7, Cells: 5, Network: NetworkOptions{Loss: 0.1, Duplicate: 0.05, Reorder: 0.1, DelayMax: 5 * time.Millisecond},
			Trace: func(line string) { out.WriteString(line + "\n") },
		})
		if err := w.Form(time.Minute); err != nil {
			t.Fatal(err)
		}

		w.Node(1).Set("spread.web", spec(t, 3, "/bin/a"), api.ExpectAny, nil)
		w.Run(20 * time.Second)
		w.Node(2).PowerOff()
		w.Run(30 * time.Second)
		datagrams, size := w.Traffic()
		fmt.Fprintf(&out, "%d datagrams, %d bytes, %d steps", datagrams, size, w.Steps)
		return out.Bytes()
	}
	if a, b := timeline(), timeline(); !bytes.Equal(a, b) {
		t.Fatal("two runs of one seed differ")
	}
}

// A write reaches every cell and its replicas start, once each (EXEC-1, EXEC-2).
// Covers: EXEC-1.
func TestWorkloadRunsOnce(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(5) {
		w := form(t, Options{Seed: seed, Cells: 5})
		run(t, w, 15*time.Second)
		w.Node(3).Set("spread.web", spec(t, 3, "/bin/a"), api.ExpectAbsent, nil)
		until(t, w, 10*time.Second, "3 replicas", func() bool { return running(w) == 3 })
		run(t, w, time.Minute)

		starts := 0
		for _, n := range w.Nodes() {
			starts += n.Host().Starts
		}

		if running(w) != 3 || starts != 3 {
			t.Fatalf("seed %d: %d running after %d starts", seed, running(w), starts)
		}
	}
}

// The replicas of a dead machine run elsewhere within 10 s, and nothing else moves (EXEC-3).
// Covers: EXEC-3.
func TestDeathMovesOnlyTheDeadCellsReplicas(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(10) {
		w := form(t, Options{Seed: seed, Cells: 3})
		run(t, w, 15*time.Second)
		w.Node(0).Set("spread.web", spec(t, 2, "/bin/a"), api.ExpectAny, nil)
		until(t, w, 10*time.Second, "2 replicas", func() bool { return running(w) == 2 })
		run(t, w, 5*time.Second)
		var victim *Node

		for _, n := range w.Nodes() {
			if len(n.Running()) == 1 {
				victim = n
			}
		}

		victim.PowerOff()
		took := until(t, w, 10*time.Second, "2 replicas again", func() bool { return running(w) == 2 })
		t.Logf("seed %d: failover after %v", seed, took)
		run(t, w, time.Minute)
		if running(w) != 2 {
			t.Fatalf("seed %d: %d running", seed, running(w))
		}

		for _, n := range w.Nodes() {
			if n != victim && n.Host().Stops > 0 {
				t.Fatalf("seed %d: n%d stopped something", seed, n.Index)
			}
		}
	}
}

// A surplus instance stays while the cell of its replacement is suspected.
// Covers: F75.
func TestSurplusStaysWhileReplacementIsSuspected(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3, Machine{})
	s.apply("spread.web", func(w *workload.Spec) { w.Replicas = 3 })
	s.pass(15 * time.Second)
	s.nodes[1].Pause()
	s.pass(time.Second)
	s.nodes[0].Drain(s.nodes[2], true)
	s.apply("spread.web", func(w *workload.Spec) { w.Replicas = 2 })

	polled(t, s.World, time.Minute, "the suspicion ends", func() bool {
		status := statusOf(t, s.nodes[2])
		return status.HasAlarm(api.AlarmCellDead)
	})
	s.expectTotals(3, 0)

	// Now the only other cell has a replica already, so the drain goes on without a replacement.
	s.pass(time.Minute)
	s.expectTotals(3, 1)
}

// meshd restarts while its workloads run: nothing is stopped or started.
// Covers: F5.
func TestRestartTouchesNothing(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(5) {
		w := form(t, Options{Seed: seed, Cells: 3})
		run(t, w, 15*time.Second)
		w.Node(0).Set("spread.web", spec(t, 3, "/bin/a"), api.ExpectAny, nil)
		until(t, w, 10*time.Second, "3 replicas", func() bool { return running(w) == 3 })
		run(t, w, 12*time.Second)

		for round := range 6 {
			n := w.Node(round % 3)
			n.Kill()
			run(t, w, time.Duration(round)*400*time.Millisecond)
			n.Boot()
			until(t, w, 20*time.Second, "active again", func() bool { return phases(w) == 3 })
			run(t, w, 10*time.Second)
		}

		for _, n := range w.Nodes() {
			if n.Host().Starts != 1 || n.Host().Stops != 0 {
				t.Fatalf("seed %d: n%d: %d starts, %d stops", seed, n.Index, n.Host().Starts, n.Host().Stops)
			}
		}
	}
}

// When an isolated cell returns, no kept replica restarts, and surplus instances stop only after the kept ones are
// ready.
// Covers: AVAIL-2.
func TestIsolatedCellReturnsWithoutRestarts(t *testing.T) {
	t.Parallel()
	for _, cut := range []time.Duration{5 * time.Second, 30 * time.Second, 5 * time.Minute} {
		for _, seed := range seeds(4) {
			w := form(t, Options{Seed: seed, Cells: 3})
			run(t, w, 15*time.Second)
			for i := range 3 {
				w.Node(0).Set(fmt.Sprintf("spread.w%d", i), spec(t, i+1, "/bin/a"), api.ExpectAny, nil)
				run(t, w, 100*time.Millisecond)
			}

			until(t, w, 10*time.Second, "6 replicas", func() bool { return running(w) == 6 })
			run(t, w, 20*time.Second)
			before := make([][]string, 3)
			for i, n := range w.Nodes() {
				before[i] = n.Running()
				n.Host().Starts, n.Host().Stops = 0, 0
			}

			w.Isolate(w.Node(1))
			run(t, w, cut)
			w.Heal()
			run(t, w, 3*time.Minute)

			for i, n := range w.Nodes() {
				if after := n.Running(); fmt.Sprint(after) != fmt.Sprint(before[i]) {
					t.Errorf("seed %d cut %v: n%d ran %v, now %v", seed, cut, i, before[i], after)
				}
				// Every start on a cell must have been undone by exactly one stop: the replicas that
				// ran before were never touched.
				if n.Host().Starts != n.Host().Stops {
					t.Errorf("seed %d cut %v: n%d: %d starts, %d stops", seed, cut, i, n.Host().Starts, n.Host().Stops)
				}
			}

			if !settled(w) {
				t.Errorf("seed %d cut %v: states differ", seed, cut)
			}
		}
	}
}

// All machines lose power and come back in any order: one cluster, same configuration, same workloads.
// Covers: F157.
func TestTotalOutage(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(5) {
		w := form(t, Options{Seed: seed, Cells: 3})
		run(t, w, 15*time.Second)
		w.Node(2).Set("spread.web", spec(t, 2, "/bin/a"), api.ExpectAny, nil)
		until(t, w, 10*time.Second, "2 replicas", func() bool { return running(w) == 2 })
		run(t, w, time.Duration(w.Random().Int64N(int64(15*time.Second))))

		cluster := w.Node(0).cell.ClusterID()
		for _, n := range w.Nodes() {
			n.PowerOff()
		}

		run(t, w, 10*time.Second)
		for _, i := range w.Random().Perm(3) {
			w.Node(i).Boot()
			run(t, w, time.Duration(w.Random().Int64N(int64(8*time.Second))))
		}

		until(t, w, time.Minute, "2 replicas again", func() bool { return running(w) == 2 && w.Formed() })
		run(t, w, time.Minute)
		if running(w) != 2 {
			t.Fatalf("seed %d: %d running", seed, running(w))
		}

		for _, n := range w.Nodes() {
			if n.cell.ClusterID() != cluster {
				t.Fatalf("seed %d: n%d bootstrapped another cluster", seed, n.Index)
			}
		}
	}
}

// Two operators edit one key in two partitions: both values are shown after healing, nothing is stopped,
// resolve clears it (SAFE-1 to SAFE-4, AVAIL-1).
// Covers: SAFE-1, SAFE-2, SAFE-3, SAFE-4.
func TestConflictFreezesAndResolves(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(5) {
		w := form(t, Options{Seed: seed, Cells: 4})
		run(t, w, 15*time.Second)
		w.Node(0).Set("spread.web", spec(t, 2, "/bin/a"), api.ExpectAny, nil)
		until(t, w, 10*time.Second, "2 replicas", func() bool { return running(w) == 2 })
		run(t, w, 5*time.Second)
		w.Partition(func(i int) int { return i % 2 })
		run(t, w, 500*time.Millisecond)
		w.Node(0).Set("spread.web", spec(t, 3, "/bin/a"), api.ExpectAny, nil)
		w.Node(1).Set("spread.web", spec(t, 4, "/bin/a"), api.ExpectAny, nil)
		run(t, w, 500*time.Millisecond)
		w.Heal()

		until(t, w, 40*time.Second, "conflict everywhere", func() bool {
			for _, n := range w.Nodes() {
				if entries, _ := value(n, "spread.web"); entries != 2 {
					return false
				}
			}
			return true
		})

		kept := running(w)
		run(t, w, 2*time.Minute)
		if running(w) != kept {
			t.Fatalf("seed %d: %d instances ran at the conflict, now %d", seed, kept, running(w))
		}

		w.Node(2).Resolve("spread.web", spec(t, 3, "/bin/a"))
		until(t, w, 10*time.Second, "resolved", func() bool { return settled(w) && running(w) == 3 })
	}
}

// A leaving cell hands over its instances first, and is then a one-cell cluster.
// Covers: F8.
func TestLeaveHandsOver(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(5) {
		w := form(t, Options{Seed: seed, Cells: 3})
		run(t, w, 15*time.Second)
		w.Node(0).Set("spread.web", spec(t, 2, "/bin/a"), api.ExpectAny, nil)
		until(t, w, 10*time.Second, "2 replicas", func() bool { return running(w) == 2 })
		run(t, w, 5*time.Second)
		var leaver *Node

		for _, n := range w.Nodes() {
			if len(n.Running()) > 0 {
				leaver = n
			}
		}

		left := false
		leaver.Command(cell.Request{Code: api.CodeLeave, Payload: []byte{0, 60}}, func(r cell.Response) {
			left = r.Status == api.OK
		})

		until(t, w, 20*time.Second, "left", func() bool {
			if running(w) < 2 {
				t.Fatalf("seed %d: only %d replicas while leaving", seed, running(w))
			}
			return left
		})

		run(t, w, 10*time.Second)
		if len(leaver.Running()) != 0 || leaver.cell.AliveCount() != 1 {
			t.Fatalf("seed %d: leaver runs %v among %d", seed, leaver.Running(), leaver.cell.AliveCount())
		}

		for _, n := range w.Nodes() {
			if n == leaver {
				continue
			}
			raw, _ := n.cell.Store().Get([]byte(schema.StatusKey(leaver.ID())))
			encoded, _ := raw.Live()
			if status, err := schema.ParseCellStatus(encoded); err != nil || status.MemberState != schema.Gone {
				t.Fatalf("seed %d: n%d thinks %v (%v)", seed, n.Index, status, err)
			}
		}
	}
}
