package sim

import (
	"fmt"
	"testing"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// A cell writes 57 times, restarts, and writes again, with and without a session in between: the new value wins
// everywhere.
// Covers: F1.
func TestWriteAfterRestartWins(t *testing.T) {
	t.Parallel()
	for _, cut := range []bool{false, true} {
		for _, seed := range seeds(5) {
			w := form(t, Options{Seed: seed, Cells: 3})
			run(t, w, 15*time.Second)
			n := w.Node(1)
			if cut {
				w.Isolate(n)
			}

			for i := range 57 {
				n.Set("spread.a", Spec(0, fmt.Sprintf("/bin/%d", i)), api.ExpectAny, nil)
				run(t, w, 20*time.Millisecond)
			}

			n.Kill()
			n.Boot()
			w.Heal()
			until(t, w, 30*time.Second, "active again", func() bool { return phases(w) == 3 })
			n.Set("spread.a", Spec(0, "/bin/last"), api.ExpectAny, nil)

			until(t, w, time.Minute, "the last value everywhere", func() bool {
				for _, m := range w.Nodes() {
					if entries, single := value(m, "spread.a"); entries != 1 || single != string(Spec(0, "/bin/last")) {
						return false
					}
				}
				return true
			})
		}
	}
}

// A running clone with the same ID and secret raises an alarm and damages no other cell's data. The cluster recovers
// once it is stopped.
// Covers: F2.
func TestClonedCell(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(5) {
		w := form(t, Options{Seed: seed, Cells: 3})
		run(t, w, 15*time.Second)
		w.Node(0).Set("spread.a", Spec(0, "/bin/a"), api.ExpectAny, nil)
		run(t, w, 15*time.Second)
		duplicate := w.AddNode()
		duplicate.disk.restore(&w.Node(1).disk.image)
		duplicate.Boot()

		// The contact must alternate three times, which takes 14 to 60 s because each clone is intermittently isolated.
		took := until(t, w, 90*time.Second, "all cells report the duplicate ID", func() bool {
			for _, n := range w.Nodes() {
				if n.alarms()["critical"] == 0 {
					return false
				}
			}
			return true
		})

		t.Logf("seed %d: all cells report the duplicate ID after %v", seed, took)
		duplicate.PowerOff()
		w.Node(1).Kill() // the remedy that the alarm suggests
		w.Node(1).Boot()
		run(t, w, 3*time.Minute)

		for _, n := range w.Nodes()[:3] {
			if entries, single := value(n, "spread.a"); entries != 1 || single != string(Spec(0, "/bin/a")) {
				t.Fatalf("seed %d: n%d lost the value of another cell", seed, n.Index)
			}
		}

		if !w.Formed() || !settled(w) {
			t.Fatalf("seed %d: the cluster did not recover: %s", seed, w.describe())
		}
	}
}

// A member forges another cell's highest possible dot in a context. The victim keeps its ID and can still write the key.
// Covers: F10.
func TestForgedLastDot(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 3})
	run(t, w, 15*time.Second)
	victim := w.Node(1)
	id := victim.ID()
	store, liar := w.Node(0).cell.Store(), w.Node(0)
	dot, forged := wire.Dot{Actor: liar.ID(), Sequence: store.OwnSequence() + 1}, Spec(0, "/bin/forged")

	store.Merge(&wire.Record{
		KeyHash: store.Hash([]byte("spread.a")), Name: []byte("spread.a"), EntryCount: 1,
		Entries: wire.AppendSignedEntry(nil, dot, forged, proofBy(liar.disk.identity, w.cluster, "spread.a", dot, forged)),
		Context: withDot(wire.AppendDot(nil, dot), wire.Dot{Actor: id, Sequence: ^uint64(0)}),
	})

	w.Node(0).Set("spread.b", Spec(0, "/bin/b"), api.ExpectAny, nil)
	run(t, w, 2*time.Minute)
	if victim.ID() != id {
		t.Fatal("a forgery made the cell discard its identity")
	}

	write := api.WriteRequest{Expect: api.ExpectAny, Key: "spread.a", Value: Spec(0, "/bin/a")}
	if r := respond(t, victim, request(api.CodeSet, string(write.Append(nil)))); r.Status != api.OK {
		t.Errorf("the forgery blocks a write: %s", r.Text)
	}

	until(t, w, time.Minute, "the write to the forged key", func() bool {
		_, got := value(w.Node(2), "spread.a")
		return got == string(write.Value)
	})

	victim.Kill()
	victim.Boot()
	until(t, w, 30*time.Second, "active", func() bool { return phases(w) == 3 })
	victim.Set("spread.c", Spec(0, "/bin/c"), api.ExpectAny, nil)
	until(t, w, time.Minute, "its write everywhere", func() bool {
		entries, _ := value(w.Node(2), "spread.c")
		return entries == 1
	})
}

// A machine that wakes from an hour's suspend causes no other cell to be suspected or declared dead.
// Covers: F11, F65.
func TestSuspendCausesNoFalseDeaths(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(5) {
		w := form(t, Options{Seed: seed, Cells: 5})
		deaths := countDeaths(w)
		run(t, w, 15*time.Second)
		sleeper := w.Node(2)
		sleeper.Pause()
		run(t, w, time.Hour)
		sleeper.Resume()
		run(t, w, 2*time.Minute)

		for id, by := range *deaths {
			if id != sleeper.ID() {
				t.Fatalf("seed %d: %v was declared dead by %v", seed, id, by)
			}
		}

		if !w.Formed() {
			t.Fatalf("seed %d: %s", seed, w.describe())
		}
	}
}

// A one-hour clock jump expires all timers but must not be treated as evidence of a failure.
// Covers: F11.
func TestClockJump(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(5) {
		w := form(t, Options{Seed: seed, Cells: 5})
		deaths := countDeaths(w)
		run(t, w, 15*time.Second)
		w.Node(2).JumpClock(time.Hour)
		run(t, w, 2*time.Minute)
		if len(*deaths) > 0 {
			t.Fatalf("seed %d: declared dead: %v", seed, *deaths)
		}
	}
}

// A LEAVE is only a hint, and has no effect while its sender answers.
// Covers: F8.
func TestForgedLeaveChangesNothing(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 3})
	run(t, w, 15*time.Second)
	victim, target := w.Node(1), w.Node(0)
	sealer := speaker(victim.disk.identity, target)

	before := target.cell.Store().Root()
	for i := range 20 {
		header := wire.Header{Type: wire.TypeLeave, Sender: victim.ID(), Nonce: uint32(i)}
		datagram := sealer.Seal(header, nil)
		w.network.schedule(victim.Index, victim.Address, target, datagram)
	}

	run(t, w, 2*time.Second)
	if target.cell.Store().Root() != before || target.cell.AliveCount() != 3 {
		t.Fatal("a forged leave changed the state")
	}
}

// countDeaths starts recording each DEAD declaration and its reporter.
func countDeaths(w *World) *map[wire.CellID]wire.CellID {
	deaths := make(map[wire.CellID]wire.CellID)
	w.AddChecker(&Checker{Name: "deaths", Write: func(_ *World, n *Node, record *wire.Record) error {
		id, field, ok := schema.HealthKey(string(record.Name))
		if !ok || field != "status" || id == n.cell.Self() {
			return nil
		}

		_, raw, _, _ := wire.NextEntry(record.Entries)
		if status, err := schema.ParseCellStatus(raw); err == nil && status.MemberState == schema.Dead {
			deaths[id] = n.cell.Self()
		}

		return nil
	}})

	return &deaths
}
