package sim

import (
	"testing"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
)

// A snapshot waits for pending writes; otherwise they would be in neither the snapshot nor the log.
// Covers: F157.
func TestAcknowledgedWritesOutliveEveryCrash(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(60) {
		w := form(t, Options{Seed: seed, Cells: 1})
		n := w.Node(0)
		run(t, w, 9*time.Second+time.Duration(w.Random().Int64N(int64(2*time.Second))))
		n.disk.latency = 200 * time.Millisecond
		var acknowledged []string

		write := func(key string) {
			n.Set(key, Spec(0, "/bin/a"), api.ExpectAny, func(r cell.Response) {
				if r.Status == api.OK {
					acknowledged = append(acknowledged, key)
				}
			})
		}

		for i := range 20 {
			write("spread.w" + string(rune('a'+i)))
			run(t, w, time.Duration(w.Random().Int64N(int64(800*time.Millisecond))))
		}

		n.PowerOff()
		n.Boot()
		run(t, w, time.Second)
		for _, key := range acknowledged {
			if entries, _ := value(n, key); entries != 1 {
				t.Fatalf("seed %d: %s was acknowledged and is lost", seed, key)
			}
		}
	}
}

// Two cells with corrupt logs cannot complete each other's boot. They need an intact peer or accept-loss.
// Covers: F5, F157.
func TestCorruptCellsDoNotConfirmEachOther(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(5) {
		for _, comes := range []bool{true, false} {
			w := form(t, Options{Seed: seed, Cells: 3})
			run(t, w, 30*time.Second) // let the cells save snapshots
			w.Node(0).Set("spread.a", Spec(3, "/bin/a"), api.ExpectAny, nil)
			run(t, w, 5*time.Second)

			for _, n := range w.Nodes() {
				n.Kill()
			}

			lost := w.Nodes()[:2]
			for _, n := range lost {
				n.disk.writes, n.disk.lost = nil, "writes.log damaged"
				n.Boot()
			}

			run(t, w, 10*time.Minute)
			for _, n := range lost {
				if n.cell.Phase() != cell.Booting {
					t.Fatalf("seed %d: n%d is %s", seed, n.Index, n.cell.Phase())
				}
			}

			if comes {
				w.Node(2).Boot()
			} else {
				command(t, w, lost[1], cell.Request{Code: api.CodeAcceptLoss})
			}

			until(t, w, 2*time.Minute, "active again", func() bool {
				return lost[0].cell.Phase() == cell.Active && lost[1].cell.Phase() == cell.Active
			})
			if entries, _ := value(lost[0], "spread.a"); comes && entries != 1 {
				t.Errorf("seed %d: the third cell's write is missing", seed)
			}
		}
	}
}
