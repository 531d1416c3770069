package antientropy

import (
	"fmt"
	"testing"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
)

// Covers: F25.
func TestEqualRootsCostTwoDatagrams(t *testing.T) {
	n := newNetwork(t, 1, 2)
	load(n.cells[1].store, 1000, 1)
	load(n.cells[2].store, 1000, 1)
	n.cells[1].store.RaiseStable(wire.AppendDot(nil, wire.Dot{Actor: 1000, Sequence: 5}))
	if a, b := n.session(1, 2); !a || !b {
		t.Fatalf("completed: initiator %v, responder %v", a, b)
	}
	if n.datagrams != 2 {
		t.Fatalf("%d datagrams, want 2", n.datagrams)
	}

	if n.cells[2].store.Stable(1000) != 5 {
		t.Fatal("the vector did not advance although nothing differs")
	}
}

func TestSessionRepairsBothDirections(t *testing.T) {
	n := newNetwork(t, 1, 2)
	load(n.cells[1].store, 5000, 1)
	load(n.cells[2].store, 5000, 1)
	for i := range 20 {
		n.cells[1].write(fmt.Sprintf("spread.one%d", i), "1")
		n.cells[2].write(fmt.Sprintf("spread.two%d", i), "2")
	}

	n.cells[1].write("spread.both", "of 1")
	n.cells[2].write("spread.both", "of 2")
	if a, b := n.session(1, 2); !a || !b {
		t.Fatalf("completed: initiator %v, responder %v", a, b)
	}

	n.equal()
	if n.cells[1].store.ConflictCount() != 1 || n.cells[2].store.ConflictCount() != 1 {
		t.Fatal("concurrent writes are not a conflict on both sides")
	}
	if n.cells[1].store.Stable(2) != 21 || n.cells[2].store.Stable(1) != 21 {
		t.Fatal("the vectors did not advance")
	}
}

// Covers: F52.
func TestTenDifferencesOf100kCostAtMost20KB(t *testing.T) {
	n := newNetwork(t, 1, 2)
	load(n.cells[1].store, 100_000, 1)
	load(n.cells[2].store, 100_000, 1)
	for i := range 5 {
		n.cells[1].write(fmt.Sprintf("health.%016x.cpu", i+1), "a value of thirty bytes or so")
		n.cells[2].write(fmt.Sprintf("health.%016x.cpu", i+100), "a value of thirty bytes or so")
	}

	start := n.now
	if a, b := n.session(1, 2); !a || !b {
		t.Fatalf("completed: initiator %v, responder %v", a, b)
	}

	n.equal()
	t.Logf("%d bytes in %d datagrams, %v", n.bytes, n.datagrams, n.now.Sub(start))
	if n.bytes > 20_000 {
		t.Fatalf("%d bytes, want at most 20000", n.bytes)
	}
}

// Covers: F53.
func TestBootstrapOf100kKeysTakesUnder10Seconds(t *testing.T) {
	n := newNetwork(t, 1, 2)
	load(n.cells[1].store, 100_000, 1)
	n.cells[2].write("health.0000000000000002.contact", "here")
	start, real := n.now, time.Now()
	if !n.cells[2].sessions.StartBootstrap(n.now, 1) {
		t.Fatal("not started")
	}

	n.settle(time.Minute)
	n.equal()
	if n.cells[2].bootstrap != 1 || len(n.cells[1].completed) != 1 {
		t.Fatal("not completed on both sides")
	}

	t.Logf("%v virtual, %v real, %d datagrams, %d bytes",
		n.now.Sub(start), time.Since(real), n.datagrams, n.bytes)
	if took := n.now.Sub(start); took > 10*time.Second {
		t.Fatalf("took %v", took)
	}
}

// A session sends at most 2000 messages per second, not counting acknowledgements. At most 64
// frames are unacknowledged.
// Covers: F53.
func TestPace(t *testing.T) {
	for _, bootstrap := range []bool{false, true} {
		n := newNetwork(t, 1, 2)
		n.loss = 0.1
		keys := 4000
		load(n.cells[1].store, keys, 1)
		load(n.cells[2].store, keys, 1_000_000) // everything differs, the same number of keys

		const limit = 2000 // a large difference is repaired as fast as a booting cell

		sent := map[wire.CellID][]clock.Instant{}
		open := map[wire.CellID]map[uint32]bool{1: {}, 2: {}}
		n.tap = func(from, to wire.CellID, kind wire.Type, nonce uint32, payload []byte) bool {
			if kind == wire.TypeAEState {
				open[from][nonce] = true
			}

			payer := from
			switch kind {
			case wire.TypeDeltaAck:
				delete(open[to], nonce)
				return false
			case wire.TypeAEMerkleResp:
				payer = to // the requester pays for responses
			}

			if len(open[from]) > slotsMax {
				t.Fatalf("%d frames in flight", len(open[from]))
			}

			at := append(sent[payer], n.now)
			for len(at) > 0 && at[0] <= n.now-clock.Instant(time.Second) {
				at = at[1:]
			}

			sent[payer] = at
			// Allow for the burst, and for responses that arrive one RTT after they were charged.
			if len(at) > limit+2*slotsMax {
				t.Fatalf("%d messages within a second, limit %d", len(at), limit)
			}

			return false
		}

		n.cells[1].start(n.now, 2, bootstrap)
		n.settle(11 * time.Minute)
		if bootstrap && len(n.cells[1].completed) != 1 {
			t.Fatal("not completed")
		}

		n.equal()
	}
}

// At 30% loss with duplicates and reordering, most sessions complete. A side advances its vector only if it has all the
// writes that the peer's vector covers.
// Covers: F25.
func TestVectorIsCorrectUnderLoss(t *testing.T) {
	both := 0
	const runs = 60
	for seed := range uint64(runs) {
		n := newNetwork(t, seed, 2)
		n.loss, n.duplicate = 0.3, 0.1
		load(n.cells[1].store, 300, 1)
		load(n.cells[2].store, 300, 1)

		for i := range 30 {
			n.cells[1].write(fmt.Sprintf("spread.one%d", i), "1")
			n.cells[2].write(fmt.Sprintf("spread.two%d", i), "2")
		}

		a, b := n.session(1, 2)
		if a && b {
			both++
			n.equal()
		}

		for _, side := range []struct {
			completed bool
			id, other wire.CellID
			prefix    string
		}{{a, 1, 2, "spread.two"}, {b, 2, 1, "spread.one"}} {
			p := n.cells[side.id]
			if raised := p.store.Stable(side.other) > 0; raised != side.completed {
				t.Fatalf("seed %d: cell %v completed %v, vector raised %v", seed, side.id, side.completed, raised)
			}

			for i := range 30 {
				if _, has := p.store.Get(fmt.Appendf(nil, "%s%d", side.prefix, i)); side.completed && !has {
					t.Fatalf("seed %d: cell %v raised its vector but lacks %s%d", seed, side.id, side.prefix, i)
				}
			}
		}
	}

	t.Logf("%d of %d sessions completed on both sides", both, runs)
	if both < runs*9/10 {
		t.Fatalf("only %d of %d sessions completed on both sides", both, runs)
	}
}

// This cuts the link after each possible number of datagrams.
// Covers: F25.
func TestAbortedSessionChangesNoVector(t *testing.T) {
	for cut := 1; ; cut++ {
		n := newNetwork(t, 1, 2)
		for i := range 12 {
			n.cells[1].write(fmt.Sprintf("spread.one%d", i), "1")
			n.cells[2].write(fmt.Sprintf("spread.two%d", i), "2")
		}

		count := 0
		n.tap = func(wire.CellID, wire.CellID, wire.Type, uint32, []byte) bool {
			count++
			return count > cut
		}

		a, b := n.session(1, 2)
		if raised := n.cells[1].store.Stable(2) > 0; raised != a {
			t.Fatalf("cut after %d: initiator completed %v, raised %v", cut, a, raised)
		}
		if raised := n.cells[2].store.Stable(1) > 0; raised != b {
			t.Fatalf("cut after %d: responder completed %v, raised %v", cut, b, raised)
		}
		if a && !b {
			t.Fatalf("cut after %d: the initiator is done before the responder", cut)
		}

		if count < cut {
			if !a || !b || cut < 10 {
				t.Fatalf("a whole session took %d datagrams, completed %v, %v", count, a, b)
			}
			return
		}

		n.tap = nil
		if a, b := n.session(2, 1); !a || !b {
			t.Fatal("the next session does not repair it")
		}

		n.equal()
	}
}

// TestLongVectors: vectors of any length arrive completely or are not used.
// Covers: F44.
func TestLongVectors(t *testing.T) {
	for _, actors := range []int{1, 70, 71, 72, 142, 143, 144, 200, 1000} {
		for _, loss := range []float64{0, 0.2} {
			n := newNetwork(t, uint64(actors), 2)
			n.loss = loss
			var vector []byte
			for i := range actors {
				vector = wire.AppendDot(vector, wire.Dot{Actor: wire.CellID(100 + i), Sequence: uint64(i + 1)})
			}

			n.cells[1].store.RaiseStable(vector)
			n.cells[2].write("spread.x", "x")
			a, b := n.session(1, 2)
			if loss == 0 && (!a || !b) {
				t.Fatalf("%d actors: completed %v, %v", actors, a, b)
			}

			for i := range actors {
				got := n.cells[2].store.Stable(wire.CellID(100 + i))
				if b && got != uint64(i+1) || !b && got != 0 {
					t.Fatalf("%d actors, completed %v: actor %d at %d", actors, b, i, got)
				}
			}
		}
	}
}

// With 200 writers, tombstones are freed once every member has synced with enough peers.
// Covers: F44.
func TestGarbageIsCollectedAmong200(t *testing.T) {
	n := newNetwork(t, 1, 4)
	for i := range 200 {
		one := newForeign(n, wire.CellID(1000+i))
		one.store.Write(fmt.Appendf(nil, "spread.key%d", i), []byte("v"), wire.Dot{Actor: one.id, Sequence: 1})
		one.store.Write(fmt.Appendf(nil, "spread.key%d", i), nil, wire.Dot{Actor: one.id, Sequence: 2})
		one.store.OwnStable(2)
		n.cells[one.id] = one
		n.ids = append(n.ids, one.id)
		n.session(one.id, 1)
		delete(n.cells, one.id)
		n.ids = n.ids[:len(n.ids)-1]
	}

	for _, p := range n.cells {
		p.sessions.SetMembers(n.ids)
	}

	for range 3 {
		for _, from := range n.ids {
			for _, to := range n.ids {
				if from != to {
					n.session(from, to)
				}
			}
		}

		for _, id := range n.ids {
			n.cells[id].sessions.Collect()
		}
	}

	n.equal()
	for _, id := range n.ids {
		if left := n.cells[id].store.Len(); left != 0 {
			t.Fatalf("cell %v still holds %d keys", id, left)
		}
	}
}

func newForeign(n *network, id wire.CellID) *peer {
	p := n.add(id)
	n.ids = n.ids[:len(n.ids)-1]
	delete(n.cells, id)
	return p
}

// A duplicate BEGIN gets a second reply, which must not be mistaken for a new BEGIN.
// Covers: F25.
func TestRepeatedBeginEnds(t *testing.T) {
	for seed := range uint64(50) {
		n := newNetwork(t, seed, 2)
		n.duplicate, n.loss = 0.5, 0.05
		load(n.cells[1].store, 10, 1)
		load(n.cells[2].store, 10, 1)
		n.session(1, 2)
		n.session(2, 1)
		if n.datagrams > 200 {
			t.Fatalf("seed %d: %d datagrams for two sessions between equal stores", seed, n.datagrams)
		}
	}
}

// A duplicate or late BEGIN or END must not cause an endless exchange.
// Covers: F25.
func TestDuplicateMessagesDoNotLoop(t *testing.T) {
	for seed := range uint64(60) {
		n := newNetwork(t, seed, 2)
		n.duplicate, n.loss = 0.5, 0.1
		for round := range uint64(6) {
			load(n.cells[1].store, 10, 10*round+1)
			load(n.cells[2].store, 10, 10*round+5)
			n.session(1, 2)
			n.session(2, 1)
		}

		if n.datagrams > 2000 {
			t.Fatalf("seed %d: %d datagrams for twelve small sessions", seed, n.datagrams)
		}
	}
}

// A session without vectors keeps the peer's previously learned vector.
// Covers: F45.
func TestPeerVectorSurvivesSessionWithoutVectors(t *testing.T) {
	n := newNetwork(t, 1, 2)
	a := n.cells[1]
	a.write("spread.k", "v")
	n.session(1, 2)
	a.write("spread.k", "")
	n.session(1, 2)
	a.sessions.SetMembers([]wire.CellID{1, 2})
	n.session(2, 1) // b sends its stability vector

	known := len(a.sessions.vectors[2])
	if known == 0 {
		t.Fatal("b has stated nothing")
	}

	s := &session{peer: 2}
	a.sessions.saveVector(s)
	if len(a.sessions.vectors[2]) != known {
		t.Errorf("%d bytes known of b after a session without a vector, %d before", len(a.sessions.vectors[2]), known)
	}
	if a.sessions.Collect() != 1 {
		t.Error("the tombstone that both have is not freed")
	}
}
