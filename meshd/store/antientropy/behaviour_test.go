package antientropy

import (
	"bytes"
	"fmt"
	"hash/fnv"
	"testing"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/crdt"
)

// Crossing BEGINs produce one session, which also completes the yielding side's bootstrap.
func TestSimultaneousBegin(t *testing.T) {
	for _, bootstrapping := range []wire.CellID{1, 2} {
		for gap := range 12 {
			n := newNetwork(t, uint64(gap), 2)
			n.cells[1].write("spread.one", "1")
			n.cells[2].write("spread.two", "2")
			n.cells[1].start(n.now, 2, bootstrapping == 1)
			n.now = n.now.Add(time.Duration(gap) * time.Millisecond)
			n.cells[2].start(n.now, 1, bootstrapping == 2)
			n.settle(time.Minute)
			n.equal()

			for _, p := range n.cells {
				if len(p.completed) == 0 {
					t.Fatalf("gap %d: cell %v completed nothing", gap, p.id)
				}
			}

			if gap < 5 && n.cells[bootstrapping].bootstrap == 0 {
				t.Fatalf("gap %d: bootstrap of cell %v was not reported", gap, bootstrapping)
			}
		}
	}
}

// A third incoming session waits for a free slot and then completes.
// Covers: F52.
func TestTwoIncomingSessions(t *testing.T) {
	n := newNetwork(t, 1, 5)
	load(n.cells[1].store, 2000, 1)
	for id := wire.CellID(2); id <= 5; id++ {
		n.cells[id].write(fmt.Sprintf("spread.of%d", id), "v")
		n.cells[id].sessions.StartBootstrap(n.now, 1)
	}

	if n.cells[2].sessions.Start(n.now, 3) {
		t.Fatal("two outgoing sessions")
	}

	n.settle(time.Minute)
	for id := wire.CellID(2); id <= 5; id++ {
		if n.cells[id].bootstrap != 1 {
			t.Fatalf("cell %v did not complete", id)
		}
		if _, has := n.cells[1].store.Get(fmt.Appendf(nil, "spread.of%d", id)); !has {
			t.Fatalf("cell 1 lacks the key of cell %v", id)
		}
	}

	if n.cells[1].sessions.Stats().Busy == 0 {
		t.Fatal("no session had to wait")
	}
}

// An unanswered session fails after 8 BEGINs and leaves no timer.
func TestSilentPeer(t *testing.T) {
	n := newNetwork(t, 1, 1)
	a := n.cells[1].sessions
	if !a.Start(n.now, 77) || a.Start(n.now, 78) || !a.Running(77) {
		t.Fatal("start")
	}

	begun := n.now
	n.settle(time.Minute)
	if n.datagrams != beginAttemptsMax || a.Stats().Failed != 1 || a.Running(77) {
		t.Fatalf("%d datagrams, %+v", n.datagrams, a.Stats())
	}
	if took := n.now.Sub(begun); took > silenceMax {
		t.Fatalf("gave up after %v", took)
	}
	if a.Start(n.now, 1) || a.Start(n.now, 0) {
		t.Fatal("started a session with itself or an invalid ID")
	}

	if !a.Start(n.now, 78) {
		t.Fatal("cannot begin again")
	}

	a.Forget(78)
	if a.Deadline() != clock.Never {
		t.Fatal("a forgotten peer still has a pending timer")
	}
}

// A restarted peer can start a new session without waiting for the old one to time out.
func TestPeerRestartsInTheMiddle(t *testing.T) {
	for _, restarting := range []wire.CellID{1, 2} {
		n := newNetwork(t, 1, 2)
		load(n.cells[1].store, 3000, 1)
		load(n.cells[2].store, 3000, 1_000_000)
		n.cells[1].sessions.Start(n.now, 2)

		for range 300 {
			n.step(clock.Never - 1)
		}

		p := n.cells[restarting]
		n.renew(p)
		began := n.now
		p.sessions.StartBootstrap(n.now, 3-restarting)

		for p.bootstrap == 0 && n.step(began.Add(time.Minute)) {
		}

		if took := n.now.Sub(began); p.bootstrap == 0 || took > 45*time.Second {
			t.Fatalf("cell %v restarted: completed %d after %v", restarting, p.bootstrap, took)
		}

		n.settle(11 * time.Minute)
		n.equal()
	}
}

// A register that spans many frames arrives intact even if it is modified during the transfer.
// Covers: F43.
func TestLargeRegisterChangingMeanwhile(t *testing.T) {
	n := newNetwork(t, 1, 2)
	name := []byte("kv.app.large")
	value := bytes.Repeat([]byte("v"), wire.ValueMax)

	sibling := func(actor wire.CellID, sequence uint64) {
		dot := wire.Dot{Actor: actor, Sequence: sequence}
		store := n.cells[1].store
		r := wire.Record{KeyHash: store.Hash(name), Name: name, EntryCount: 1,
			Entries: wire.AppendEntry(nil, dot, value), Context: wire.AppendDot(nil, dot)}
		if store.Merge(&r).Rejected {
			t.Fatal("rejected")
		}
	}

	supersede := func(actors ...wire.CellID) { // shifts later entries into earlier frames
		store := n.cells[1].store
		r := wire.Record{KeyHash: store.Hash(name), Name: name}
		for _, actor := range actors {
			r.Context = wire.AppendDot(r.Context, wire.Dot{Actor: actor, Sequence: 2})
		}
		if !store.Merge(&r).Changed {
			t.Fatal("nothing superseded")
		}
	}

	for actor := range wire.CellID(40) {
		sibling(100+actor, 1)
	}

	before := n.cells[1].store.AppendSnapshot(nil)
	n.cells[2].write("spread.other", "x")
	frames := 0

	n.tap = func(from, _ wire.CellID, kind wire.Type, _ uint32, _ []byte) bool {
		if kind == wire.TypeAEState && from == 1 {
			if frames++; frames%5 == 0 && frames < 30 {
				sibling(wire.CellID(140-frames), 3)
				supersede(wire.CellID(100+frames), wire.CellID(101+frames))
			}
		}
		return false
	}
	if a, b := n.session(1, 2); !a || !b {
		t.Fatalf("completed %v, %v", a, b)
	}

	// The initial state has arrived in full, so merging it changes nothing.
	old := crdt.New(crdt.Options{Self: 9, HashKey0: 11, HashKey1: 22})
	if err := old.LoadSnapshot(before); err != nil {
		t.Fatal(err)
	}

	old.Frames(name, wire.SealedPayloadMax, func(r *wire.Record) bool {
		if n.cells[2].store.Merge(r).Changed {
			t.Fatal("a part of the register was missing")
		}
		return true
	})

	n.tap = nil
	n.session(1, 2)
	n.equal()
}

// Keys deleted and collected during a cell's absence are deleted there before its vector advances, even with loss.
// Covers: F45.
func TestStaleRecordsAreAnsweredInTheSession(t *testing.T) {
	for seed := range uint64(30) {
		n := newNetwork(t, seed, 3)
		for i := range 40 {
			n.cells[1].write(fmt.Sprintf("spread.key%d", i), "v")
		}

		n.session(1, 2)
		n.session(1, 3)
		for i := range 40 {
			n.cells[1].write(fmt.Sprintf("spread.key%d", i), "")
		}

		for _, id := range []wire.CellID{1, 2} {
			n.cells[id].sessions.SetMembers([]wire.CellID{1, 2})
		}

		n.session(1, 2)
		n.session(1, 2)
		if n.cells[1].sessions.Collect() != 40 || n.cells[2].sessions.Collect() != 40 {
			t.Fatal("not collected")
		}

		n.loss, n.duplicate = 0.3, 0.1
		for range 4 * VectorEvery {
			if n.session(3, 2); n.cells[3].store.Stable(1) > 0 {
				break
			}
		}

		if n.cells[3].store.Stable(1) != 80 {
			t.Fatalf("seed %d: vector at %d", seed, n.cells[3].store.Stable(1))
		}

		for i := range 40 {
			if r, has := n.cells[3].store.Get(fmt.Appendf(nil, "spread.key%d", i)); has && r.EntryCount() > 0 {
				t.Fatalf("seed %d: the vector advanced, but key%d is alive", seed, i)
			}
		}

		if n.cells[2].store.Len() != 0 {
			t.Fatalf("seed %d: the returning cell brought %d keys back", seed, n.cells[2].store.Len())
		}
	}
}

// A returning cell's vector does not advance until the stale answers arrive, whichever side initiated.
// Covers: F45.
func TestVectorWaitsForTheAnswers(t *testing.T) {
	for _, initiator := range []wire.CellID{2, 3} {
		n := newNetwork(t, 1, 3)
		for i := range 40 {
			n.cells[1].write(fmt.Sprintf("spread.key%d", i), "v")
		}

		n.session(1, 3)
		for i := range 40 {
			n.cells[1].write(fmt.Sprintf("spread.key%d", i), "")
		}

		n.session(1, 2)
		n.cells[2].sessions.SetMembers([]wire.CellID{1, 2})
		if n.session(1, 2); n.cells[2].sessions.Collect() != 40 {
			t.Fatal("not collected")
		}

		n.cells[2].sessions.count, n.cells[3].sessions.count = 0, 0
		n.tap = func(from, _ wire.CellID, kind wire.Type, _ uint32, payload []byte) bool {
			return from == 2 && kind == wire.TypeAEState && payload[8] == 0
		}
		n.session(initiator, 5-initiator)
		if n.cells[3].store.Stable(1) == 80 {
			t.Fatalf("initiator %v: the vector advanced although the answers were lost", initiator)
		}

		n.tap = nil
		n.cells[2].sessions.count, n.cells[3].sessions.count = 0, 0
		if n.session(initiator, 5-initiator); n.cells[3].store.Stable(1) != 80 {
			t.Fatalf("initiator %v: the vector did not advance after the answers", initiator)
		}
	}
}

// A retransmitted leaf request does not resend the state.
func TestDuplicateLeafRequest(t *testing.T) {
	frames := func(lose bool) uint64 {
		n := newNetwork(t, 1, 2)
		load(n.cells[1].store, 500, 1)
		n.tap = func(from, _ wire.CellID, kind wire.Type, _ uint32, payload []byte) bool {
			first := lose && from == 1 && kind == wire.TypeDeltaAck
			lose = lose && !first
			return first
		}
		if a, b := n.session(2, 1); !a || !b {
			t.Fatalf("completed %v, %v", a, b)
		}

		return n.cells[1].sessions.Stats().Frames
	}
	if once, again := frames(false), frames(true); once != again {
		t.Fatalf("%d frames, %d when the request was repeated", once, again)
	}
}

// A receiver whose store is full must not acknowledge records.
// Covers: F50.
func TestFullStoreAcknowledgesNothing(t *testing.T) {
	n := newNetwork(t, 1, 2)
	full := crdt.New(crdt.Options{Self: 2, HashKey0: 11, HashKey1: 22, KeysMax: 10})
	n.cells[2].store = full
	n.renew(n.cells[2])
	load(n.cells[1].store, 200, 1)
	n.cells[1].write("spread.x", "x")
	n.cells[1].sessions.Start(n.now, 2)

	for end := n.now.Add(2 * time.Second); n.step(end); {
	}

	if n.cells[2].sessions.Running(1) || n.cells[2].sessions.Stats().Failed != 1 {
		t.Fatal("the full cell continued the session")
	}

	n.settle(11 * time.Minute)
	a, b := len(n.cells[1].completed) > 0, len(n.cells[2].completed) > 0
	if a || b || full.Stable(1) != 0 || !full.Degraded() {
		t.Fatalf("completed %v, %v; vector at %d, degraded %v", a, b, full.Stable(1), full.Degraded())
	}
}

// TestStateOutsideOfSessions: gossip's AE_STATE is merged and acknowledged or, if stale, answered.
func TestStateOutsideOfSessions(t *testing.T) {
	n := newNetwork(t, 1, 2)
	p := n.cells[1]
	r := wire.Record{Name: []byte("spread.x"), EntryCount: 1,
		Entries: wire.AppendEntry(nil, wire.Dot{Actor: 9, Sequence: 3}, []byte("old")),
		Context: wire.AppendDot(nil, wire.Dot{Actor: 9, Sequence: 3})}
	r.KeyHash = p.store.Hash(r.Name)
	var sent []wire.Type

	n.tap = func(_, to wire.CellID, kind wire.Type, nonce uint32, payload []byte) bool {
		sent = append(sent, kind)
		if kind == wire.TypeDeltaAck && nonce != 5 {
			t.Fatalf("acknowledged nonce %d", nonce)
		}
		return true
	}

	payload := wire.AppendStateRecord(nil, &r)
	header := wire.Header{Type: wire.TypeAEState, Nonce: 5}
	p.sessions.Receive(n.now, 2, header, payload)
	if _, has := p.store.Get(r.Name); !has || fmt.Sprint(sent) != "[CRDT_DELTA_ACK]" {
		t.Fatalf("sent %v", sent)
	}

	q := n.cells[2]
	q.store.RaiseStable(r.Context)
	sent = nil
	q.sessions.Receive(n.now, 1, header, payload)
	if fmt.Sprint(sent) != "[AE_STATE]" || q.store.Len() != 0 {
		t.Fatalf("sent %v", sent)
	}
}

// Merging and acknowledging an AE_STATE allocates nothing, and neither does a session between equal stores.
// Covers: RES-1.
func TestNoAllocationPerDatagram(t *testing.T) {
	store := crdt.New(crdt.Options{Self: 1, HashKey0: 11, HashKey1: 22})
	load(store, 1000, 1)
	n := newNetwork(t, 1, 1)
	var nonce uint32
	options := Options{Self: 1, Store: store, Random: n.random,
		Send: func(_ wire.CellID, _ wire.Type, sent uint32, _ []byte) { nonce = sent }}
	a := New(options)
	dot := wire.Dot{Actor: 9, Sequence: 3}
	r := wire.Record{Name: []byte("spread.x"), EntryCount: 1,
		Entries: wire.AppendEntry(nil, dot, []byte("value")), Context: wire.AppendDot(nil, dot)}
	r.KeyHash = store.Hash(r.Name)
	payload := wire.AppendStateRecord(nil, &r)
	payload = wire.AppendStateRecord(payload, &r)
	header := wire.Header{Type: wire.TypeAEState, Nonce: 5}
	now := clock.Instant(1)

	receive := func() { a.Receive(now, 2, header, payload) }
	if allocations := testing.AllocsPerRun(1000, receive); allocations != 0 {
		t.Errorf("%v allocations per AE_STATE", allocations)
	}

	begin := wire.AppendBegin(nil, wire.Begin{KeyCount: 1, Root: store.Root()})
	session := func() {
		if !a.Start(now, 2) {
			t.Fatal("not started")
		}
		a.Receive(now, 2, wire.Header{Type: wire.TypeAEBegin, Nonce: nonce}, begin)
	}

	session()
	if allocations := testing.AllocsPerRun(100, session); allocations != 0 {
		t.Errorf("%v allocations per session of equal stores", allocations)
	}

	// Force a full transfer: send BEGIN with a different root, then acknowledge each frame.
	begin = wire.AppendBegin(nil, wire.Begin{KeyCount: 1})
	exchange := func() {
		session()
		for range 300 {
			now = now.Add(20 * time.Millisecond)
			a.Tick(now)
			a.Receive(now, 2, wire.Header{Type: wire.TypeDeltaAck, Nonce: nonce}, payload[:8])
		}
		a.Forget(2)
	}

	exchange()
	if allocations := testing.AllocsPerRun(5, exchange); allocations != 0 {
		t.Errorf("%v allocations per session of 200 frames", allocations)
	}
}

// TestSameSeedSameRun: the trace of all datagrams depends on the seed alone.
func TestSameSeedSameRun(t *testing.T) {
	trace := func() uint64 {
		n := newNetwork(t, 5, 4)
		n.loss = 0.2
		hash := fnv.New64a()
		n.tap = func(from, to wire.CellID, kind wire.Type, nonce uint32, payload []byte) bool {
			fmt.Fprint(hash, n.now, from, to, kind, nonce, payload)
			return false
		}

		for i := range 60 {
			n.cells[wire.CellID(1+i%4)].write(fmt.Sprintf("spread.key%d", i/2), fmt.Sprint(i))
		}

		for _, id := range n.ids {
			n.cells[id].sessions.SetMembers(n.ids)
			n.cells[id].sessions.Start(n.now, id%4+1)
		}

		n.settle(11 * time.Minute)
		return hash.Sum64()
	}
	if first := trace(); trace() != first {
		t.Fatal("two runs differ")
	}
}

// A session makes one pass over the initial differences, regardless of concurrent writes.
// Covers: F52.
func TestWritesDuringASession(t *testing.T) {
	n := newNetwork(t, 1, 2)
	load(n.cells[1].store, 2000, 1)
	load(n.cells[2].store, 2000, 1)
	n.cells[1].write("spread.start", "1")
	count := 0

	n.tap = func(from, _ wire.CellID, _ wire.Type, _ uint32, _ []byte) bool {
		count++
		n.cells[from].write(fmt.Sprintf("spread.during%d", count), "x")
		return false
	}
	if a, b := n.session(1, 2); !a || !b {
		t.Fatalf("completed %v, %v", a, b)
	}
	if count > 40 {
		t.Fatalf("%d datagrams: concurrent writes kept the session running", count)
	}

	if _, has := n.cells[2].store.Get([]byte("spread.start")); !has {
		t.Fatal("the initial difference was not repaired")
	}
	if n.cells[2].store.Stable(1) != 1 {
		t.Fatalf("vector at %d, but only the write before the session was stated", n.cells[2].store.Stable(1))
	}
}

// Abandon aborts the outgoing session and stalled incoming ones, but not active incoming ones.
func TestAbandonEndsSilentSessions(t *testing.T) {
	n := newNetwork(t, 1, 3)
	load(n.cells[2].store, 5000, 1)
	load(n.cells[3].store, 5000, 2)
	a := n.cells[1].sessions
	n.cells[2].sessions.Start(n.now, 1)

	for steps := 0; !a.Running(2); steps++ {
		if n.step(n.now.Add(time.Second)); steps > 100 {
			t.Fatal("the peer's session never started")
		}
	}

	a.Abandon(n.now)
	if !a.Running(2) || a.Start(n.now, 2) {
		t.Fatal("an active session timed out")
	}

	a.Abandon(n.now.Add(time.Second))
	if a.Running(2) || !a.Start(n.now, 2) {
		t.Fatal("a stalled session blocks a new one with the same peer")
	}

	a.Abandon(n.now)
	if a.Running(2) {
		t.Fatal("the outgoing session was not aborted")
	}
}
