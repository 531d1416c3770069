package sim

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/store/schema"
)

// long reports whether the soak tier is selected.
func long() bool { return testenv.IsSoak() }

// heldBy counts the cells that hold a key.
func heldBy(w *World, key string) (count int) {
	for _, n := range w.Nodes() {
		if n.Up() {
			if entries, _ := value(n, key); entries > 0 {
				count++
			}
		}
	}
	return count
}

// As machines fail one by one, the rest keep accepting writes and running workloads (AVAIL-3).
// Covers: AVAIL-3.
func TestAnyCellMayFail(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(3) {
		w := form(t, Options{Seed: seed, Cells: 5})
		run(t, w, 15*time.Second)
		for i, dead := range w.Nodes() {
			dead.PowerOff()
			other := w.Node((i + 1) % 5)
			stored := false
			key := fmt.Sprintf("spread.w%d", i)
			other.Set(key, Spec(2, "/bin/a"), api.ExpectAbsent, func(r cell.Response) { stored = r.Status == api.OK })

			until(t, w, 20*time.Second, key+" runs twice", func() bool {
				count := 0
				for _, n := range w.Nodes() {
					for _, running := range n.Running() {
						if running == key {
							count++
						}
					}
				}

				return stored && count == 2
			})

			dead.Boot()
			run(t, w, 30*time.Second)
		}
	}
}

// Both sides of a partition take writes and run them (AVAIL-1).
// Covers: AVAIL-1.
func TestBothSidesOfPartitionStayAvailable(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 6})
	run(t, w, 15*time.Second)
	w.Partition(func(i int) int { return i % 2 })
	run(t, w, time.Minute)
	w.Node(0).Set("spread.even", Spec(2, "/bin/a"), api.ExpectAbsent, nil)
	w.Node(1).Set("spread.odd", Spec(2, "/bin/a"), api.ExpectAbsent, nil)
	until(t, w, 20*time.Second, "2 of each", func() bool { return running(w) == 4 })
}

// A write reaches every cell in a logarithmic number of hops: within 100 ms at 5 ms delay (CONV-1), or after a few
// retries with loss.
// Covers: CONV-1.
func TestWritesTravelInLogarithmicTime(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for _, cells := range []int{10, 40} {
		for _, loss := range []float64{0, 0.05} {
			w := form(t, Options{Seed: 1, Cells: cells, Network: NetworkOptions{DelayMin: 5 * time.Millisecond,
				DelayMax: 6 * time.Millisecond, Loss: loss}})
			run(t, w, 15*time.Second)
			for i := range 10 {
				key := fmt.Sprintf("spread.k%d", i)
				w.Node(i).Set(key, Spec(0, "/bin/a"), api.ExpectAny, nil)
				limit := 100 * time.Millisecond
				if loss > 0 {
					limit = 2 * time.Second
				}
				until(t, w, limit, key+" everywhere", func() bool { return heldBy(w, key) == cells })
				run(t, w, time.Second)
			}
		}
	}
}

// An isolated cell can answer every query from its own state (RES-3).
// Covers: RES-3.
func TestEveryCellAnswersAlone(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 4})
	run(t, w, 15*time.Second)
	for i := range 20 {
		w.Node(i%4).Set(fmt.Sprintf("spread.k%d", i), Spec(1, "/bin/a"), api.ExpectAny, nil)
		run(t, w, 50*time.Millisecond)
	}

	run(t, w, 5*time.Second)
	for _, n := range w.Nodes() {
		w.Isolate(n)
		for i := range 20 {
			answered := false
			n.Command(cell.Request{Code: api.CodeGet, Payload: fmt.Appendf(nil, "spread.k%d", i)}, func(r cell.Response) {
				answered = r.Status == api.OK
			})
			if !answered {
				t.Fatalf("n%d does not know spread.k%d", n.Index, i)
			}
		}
	}
}

// With 100 cells and 5% loss, no live cell is declared dead. The test simulates 5 minutes, or 24 hours in the soak
// tier.
// Covers: F62.
func TestHundredCellsAtFivePercentLoss(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	virtual := 5 * time.Minute
	if long() {
		virtual = 24 * time.Hour
	}

	w := form(t, Options{Seed: 1, Cells: 100, Network: NetworkOptions{Loss: 0.05}})
	deaths := countDeaths(w)
	begin := time.Now()
	run(t, w, virtual)
	t.Logf("%v of 100 cells in %v", virtual, time.Since(begin).Round(time.Millisecond))
	if len(*deaths) != 0 {
		t.Fatalf("declared dead: %v", *deaths)
	}
}

// A crash is known everywhere within 8 s in 99 of 100 cases.
// Covers: F62.
func TestCrashIsKnownEverywhere(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	crashes := 8
	if long() {
		crashes = 300
	}

	w := form(t, Options{Seed: 2, Cells: 30, Network: NetworkOptions{Loss: 0.05}})
	run(t, w, 30*time.Second)
	var times []time.Duration
	for i := range crashes {
		victim := w.Node((i * 7) % 30)
		victim.PowerOff()
		times = append(times, until(t, w, time.Minute, "known everywhere", func() bool {
			for _, n := range w.Nodes() {
				if n.Up() && !believesDead(n, victim) {
					return false
				}
			}
			return true
		}))

		victim.Boot()
		run(t, w, 11*time.Minute) // avoid flap damping
	}

	slices.Sort(times)
	p99 := times[(len(times)*99+99)/100-1]
	t.Logf("%d crashes: median %v, 99 %% within %v, all within %v", crashes, times[len(times)/2], p99, times[len(times)-1])
	if p99 > 8*time.Second {
		t.Fatalf("99 %% of crashes are known everywhere after %v: want 8 s", p99)
	}
}

func believesDead(n, victim *Node) bool {
	register, found := n.cell.Store().Get([]byte(schema.StatusKey(victim.ID())))
	if !found {
		return false
	}
	raw, _ := register.Live()
	status, err := schema.ParseCellStatus(raw)
	return err == nil && status.MemberState == schema.Dead
}

// CPU-starved cells neither suspect others wrongly nor get declared dead.
// Covers: F62.
func TestStarvedCellsCauseNoFalseDeaths(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	virtual := 10 * time.Minute
	if long() {
		virtual = 6 * time.Hour
	}

	w := form(t, Options{Seed: 3, Cells: 30, Network: NetworkOptions{Loss: 0.01}})
	deaths := countDeaths(w)
	run(t, w, 15*time.Second)
	for i := range 3 {
		w.starve(w.Node(i*10), w.now+virtual)
	}

	run(t, w, virtual)
	if len(*deaths) != 0 {
		t.Fatalf("declared dead: %v", *deaths)
	}
}
