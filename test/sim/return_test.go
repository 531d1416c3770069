package sim

import (
	"fmt"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
)

// shrunkToOne returns a world in which all cells but the last have left, the founder among them.
func shrunkToOne(t *testing.T) (w *World, last *Node) {
	w = form(t, Options{Seed: 1, Cells: 3})
	for _, n := range w.Nodes()[:2] {
		if r := command(t, w, n, request(api.CodeLeave, "\x00\x1e")); r.Status != api.OK {
			t.Fatal(r.Text)
		}
		run(t, w, 5*time.Second)
	}
	return w, w.Node(2)
}

func TestLastCellOfAShrunkClusterStartsAtOnce(t *testing.T) {
	testenv.Full(t)
	w, last := shrunkToOne(t)
	for _, uptime := range []time.Duration{time.Minute, 72 * time.Hour} {
		run(t, w, uptime)
		last.PowerOff()
		last.Boot()
		until(t, w, time.Second, "the end of the boot", func() bool { return last.cell.Phase() == cell.Active })
	}
}

func TestShrunkClusterThatGrewAgainWaitsForItsNewPeer(t *testing.T) {
	w, last := shrunkToOne(t)
	run(t, w, time.Minute)
	joiner := w.AddNode()
	joiner.Boot()
	run(t, w, time.Second)
	joiner.Connect(last)
	run(t, w, 3*time.Second)

	joiner.PowerOff()
	last.PowerOff()
	last.Boot()
	run(t, w, 19*time.Second)
	if phase := last.cell.Phase(); phase != cell.Booting {
		t.Errorf("the cell is %s, although its peer may have newer state", phase)
	}
}

// A cell that had forgotten its peer would take itself for a majority, and create volumes that the peer may have too.
func TestCellRemembersAPeerThatJoinedJustBeforeAPowerCut(t *testing.T) {
	w := form(t, Options{Seed: 1, Cells: 2})
	run(t, w, time.Second)
	for _, n := range w.Nodes() {
		n.PowerOff()
	}

	for _, n := range w.Nodes() {
		n.Boot()
		run(t, w, time.Minute)
		if n.cell.Phase() == cell.Active && len(n.status().Cells) != 2 {
			t.Errorf("n%d acts as if it were the only cell", n.Index)
		}
		n.PowerOff()
	}
}

func TestCellCatchesUpWithManyWrites(t *testing.T) {
	testenv.Full(t)
	const writes = 10_000

	for name, test := range map[string]struct {
		leave, comeBack func(*Node)
		limit           time.Duration
	}{
		"restart":   {(*Node).Kill, (*Node).Boot, 5 * time.Second},
		"partition": {func(n *Node) { n.world.Isolate(n) }, func(n *Node) { n.world.Heal() }, 10 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			w := form(t, Options{Seed: 1, Cells: 3})
			writer, absent := w.Node(0), w.Node(2)
			writer.Set("spread.app", Spec(0, "/bin/app"), api.ExpectAny, nil) // its keys are not junk
			key := func(i int) string { return fmt.Sprint("kv.app.", i) }
			writeAll := func(text string) {
				for i := range writes {
					on(writer, func() { writer.cell.Host().Publish(key(i), []byte(text)) })
					run(t, w, 5*time.Millisecond)
				}
				run(t, w, 2*time.Minute)
			}

			// The cell misses updates, so the number of its keys does not show how far behind it is.
			writeAll("old")
			test.leave(absent)
			writeAll("new")
			test.comeBack(absent)

			current := 0
			took := until(t, w, 5*time.Minute, "all writes", func() bool {
				for ; current < writes; current++ {
					if _, text := value(absent, key(current)); text != "new" {
						return false
					}
				}
				return true
			})
			t.Logf("caught up in %v", took)
			if took > test.limit {
				t.Errorf("want at most %v", test.limit)
			}
		})
	}
}
