package cell

import (
	"bytes"
	"errors"
	"maps"
	"math/rand/v2"
	"testing"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/crdt"
	"colloid.net/meshd/store/schema"
	"colloid.net/test/sim/identitytest"
)

// manualStorage records calls and completes them on demand.
type manualStorage struct {
	nowhere
	tickets      []uint64
	records      [][]byte
	incarnations []uint32
	ticket       uint64 // ticket of the last SaveIncarnation
	snapshots    int
}

func (p *manualStorage) AppendWrite(ticket uint64, record []byte) {
	p.tickets, p.records = append(p.tickets, ticket), append(p.records, bytes.Clone(record))
}

func (p *manualStorage) SaveSnapshot(uint64, []byte) { p.snapshots++ }

func (p *manualStorage) SaveIncarnation(ticket uint64, incarnation uint32) {
	p.ticket, p.incarnations = ticket, append(p.incarnations, incarnation)
}

// logged returns the sequence of this cell's last record of a key, 0 if there is none.
func (p *manualStorage) logged(key string) (sequence uint64) {
	for _, raw := range p.records {
		for len(raw) > 0 {
			var record wire.Record
			rest, err := wire.NextStateRecord(raw, &record)
			if err != nil {
				return 0
			}
			if raw = rest; string(record.Name) == key {
				sequence = max(sequence, wire.ContextLookup(record.Context, 7))
			}
		}
	}

	return sequence
}

// newManualCell returns a one-cell cluster with a manualStorage.
func newManualCell(t *testing.T) (*Cell, *manualStorage) {
	t.Helper()
	p := &manualStorage{}
	random := rand.New(rand.NewPCG(1, 2))

	c := New(Config{
		Identity: identitytest.Identity(7),
		Self:     7, Incarnation: 3, SecretHash: 9, Random: random, Network: nowhere{}, Storage: p,
		Entropy: func(b []byte) {
			for i := range b {
				b[i] = byte(random.Uint32())
			}
		},
	})

	c.Start(clock.Instant(time.Hour))
	return c, p
}

// set starts an operator write and returns a pointer to its future response.
func set(t *testing.T, c *Cell, key string) *Response {
	t.Helper()
	raw, err := workload.Encode(&workload.Spec{Runtime: workload.RuntimeProcess, Image: "/bin/a"})
	if err != nil {
		t.Fatal(err)
	}

	answer := &Response{Status: 255}
	write := api.WriteRequest{Expect: api.ExpectAny, Key: key, Value: raw}
	c.Command(c.now, Request{Code: api.CodeSet, Payload: write.Append(nil)}, func(r Response) { *answer = r })
	return answer
}

func held(c *Cell, key string) bool {
	_, found := c.store.Get([]byte(key))
	return found
}

// An operator's write is neither visible nor acknowledged until it is durable.
// Covers: F157.
func TestWriteIsInvisibleUntilDurable(t *testing.T) {
	c, p := newManualCell(t)
	answer := set(t, c, "spread.a")
	ticket := p.tickets[len(p.tickets)-1]
	if held(c, "spread.a") || answer.Status != 255 || p.logged("spread.a") == 0 {
		t.Fatalf("before the disk has it: held %t, answer %d, logged %d", held(c, "spread.a"), answer.Status, p.logged("spread.a"))
	}

	c.Stored(c.now, ticket, nil)
	if !held(c, "spread.a") || answer.Status != api.OK {
		t.Fatalf("after the disk has it: held %t, answer %+v", held(c, "spread.a"), *answer)
	}

	answer = set(t, c, "spread.b")
	c.Stored(c.now, p.tickets[len(p.tickets)-1], errors.New("no space left"))
	if held(c, "spread.b") || answer.Status == api.OK || answer.Status == 255 {
		t.Fatalf("the disk is full: held %t, answer %+v", held(c, "spread.b"), *answer)
	}
}

// Self-owned keys are logged before they are gossiped, so that a restart cannot reuse their dots.
// Covers: F157.
func TestSelfOwnedKeysAreLogged(t *testing.T) {
	c, p := newManualCell(t)
	c.Register(controller.Registration{Controller: controller.Base{}, Advertise: func(a *controller.Advertisement) {
		a.Capacity = &schema.CellCapacity{MemoryMiB: 64}
	}})
	c.Do(c.now, c.Host().Readvertise)
	facts := 0

	c.store.Walk("", func(r crdt.Register) bool {
		own := wire.ContextLookup(r.Context(), 7)
		if own == 0 {
			return true
		}

		facts++
		if logged := p.logged(string(r.Name())); logged < own {
			t.Errorf("%s: %d published but %d logged", r.Name(), own, logged)
		}

		return true
	})
	if facts < 3 {
		t.Errorf("%d facts", facts)
	}
}

// A cell's own stability entry advances only after a sync, not after writes were lost, and never past a pending write.
// Covers: F45.
func TestOwnStableConditions(t *testing.T) {
	c, p := newManualCell(t)
	vouches := func() uint64 {
		c.store = crdt.New(crdt.Options{Self: 7}) // a new store, because a stability vector never decreases
		c.ownStable()
		return c.store.Stable(7)
	}
	if got := vouches(); got != c.issued() || got == 0 {
		t.Fatalf("the first cell reports %d of %d writes as stable", got, c.issued())
	}

	set(t, c, "spread.a")
	if got, pending := vouches(), c.issued(); got != pending-1 {
		t.Errorf("with write %d not yet synced, it reports %d as stable", pending, got)
	}

	c.Stored(c.now, p.tickets[len(p.tickets)-1], nil)
	c.recovery.done = false
	if got := vouches(); got != 0 {
		t.Errorf("before it has synced with its peers, the cell reports %d as stable", got)
	}

	c.recovery.done = true
	c.ownWritesLost()
	if got := vouches(); got != 0 {
		t.Errorf("after losing writes, the cell reports %d as stable", got)
	}

	c.now = c.now.Add(tombstoneGrace - time.Second)
	if got := vouches(); got != 0 {
		t.Errorf("within a day of the loss, the cell reports %d as stable", got)
	}

	c.now = c.now.Add(time.Second)
	if got := vouches(); got != c.issued() {
		t.Errorf("a day after the loss, the cell reports %d of %d as stable", got, c.issued())
	}
}

// A cell that sees its own future dots persists a higher incarnation before writing again.
// Covers: F1.
func TestOwnDotAheadRaisesIncarnation(t *testing.T) {
	c, p := newManualCell(t)
	before := len(p.records)
	ahead := wire.Dot{Actor: 7, Sequence: 9<<wire.CounterBits | 4}
	c.noteOwnDotAhead(&wire.Record{Context: wire.AppendDot(nil, ahead)})
	c.ownDotAhead()
	if len(p.incarnations) != 1 || p.incarnations[0] != 10 {
		t.Fatalf("incarnations saved: %v, want 10", p.incarnations)
	}
	if c.incarnation != 3 {
		t.Errorf("incarnation %d is in use before it is on the disk", c.incarnation)
	}

	if c.ownLost == 0 {
		t.Error("the stability vector covers lost writes")
	}

	answer := set(t, c, "spread.a")
	c.publish(schema.LoadKey(7, schema.LoadCPU), []byte("x"))
	if len(p.records) != before || answer.Status == api.OK {
		t.Errorf("%d records written meanwhile, answer %d", len(p.records)-before, answer.Status)
	}

	c.Stored(c.now, p.ticket, nil)
	if c.incarnation != 10 || len(p.records) == before {
		t.Errorf("incarnation %d, %d records after it was stored", c.incarnation, len(p.records)-before)
	}

	c.noteOwnDotAhead(&wire.Record{Context: wire.AppendDot(nil, ahead)}) // already handled
	c.ownDotAhead()
	if len(p.incarnations) != 1 {
		t.Errorf("incarnations saved: %v", p.incarnations)
	}
}

// A snapshot during a pending write would drop that write from the log.
// Covers: F157.
func TestASnapshotWaitsForWrites(t *testing.T) {
	c, p := newManualCell(t)
	p.snapshots, c.persist.snapshotTicket = 0, 0
	set(t, c, "spread.a")
	c.SaveState(c.now)
	if p.snapshots != 0 {
		t.Fatal("a snapshot was taken while a write was pending")
	}

	c.Stored(c.now, p.tickets[len(p.tickets)-1], nil)
	if p.snapshots != 1 {
		t.Errorf("%d snapshots after the write", p.snapshots)
	}
}

// Live members and those dead for less than a day block tombstone collection. Departed ones do not.
// Covers: F46.
func TestMembersBlockingTombstoneCollection(t *testing.T) {
	c, p := newManualCell(t)
	gone := func(name string) bool {
		set(t, c, name)
		c.Stored(c.now, p.tickets[len(p.tickets)-1], nil)
		write := api.WriteRequest{Expect: api.ExpectAny, Key: name}
		c.Command(c.now, Request{Code: api.CodeDelete, Payload: write.Append(nil)}, func(Response) {})
		c.Stored(c.now, p.tickets[len(p.tickets)-1], nil)
		if !held(c, name) {
			t.Fatalf("%s left no tombstone", name)
		}

		c.collectGarbage()
		return !held(c, name)
	}
	if !gone("spread.a") {
		t.Error("a one-cell cluster did not free its tombstone")
	}

	newVoice(t, c, 20).introduce(c.now)
	view := c.views.cells[20]
	if view == nil || !view.hasContact {
		t.Fatal("20 is no member")
	}
	if gone("spread.b") {
		t.Error("a member without a known vector must block tombstone collection")
	}

	view.status.MemberState = schema.Suspect
	if gone("spread.s") {
		t.Error("a suspected member must block tombstone collection")
	}

	view.status.MemberState = schema.Leaving
	if gone("spread.l") {
		t.Error("a leaving member must block tombstone collection")
	}

	view.status.MemberState, view.outSince = schema.Dead, c.now.Add(-tombstoneGrace+time.Minute)
	if gone("spread.c") {
		t.Error("a member that died less than a day ago must block tombstone collection")
	}

	view.outSince = c.now.Add(-tombstoneGrace - time.Second)
	if !gone("spread.d") {
		t.Error("a member that died more than a day ago must not block tombstone collection")
	}

	view.outSince, view.status.MemberState = 0, schema.Gone
	if !gone("spread.e") {
		t.Error("a departed member must not block tombstone collection")
	}
}

// An operator write supersedes every sibling, even if the context spans several records. A missed one would bring the
// conflict back (SAFE-3).
// Covers: SAFE-3, F49.
func TestAWriteSupersedesEverySibling(t *testing.T) {
	c, _ := newManualCell(t)
	for _, siblings := range []int{0, 1, 2, 3, wire.FrameContextMax - 2, wire.FrameContextMax - 1, wire.FrameContextMax,
		wire.FrameContextMax + 1, 3*wire.FrameContextMax + 5} {
		dot := wire.Dot{Actor: 7, Sequence: 100}
		var context []byte
		want := map[wire.CellID]uint64{7: 100}
		for i := range siblings {
			other := wire.Dot{Actor: wire.CellID(2 + 3*i), Sequence: uint64(1000 + i)}
			if other.Actor >= 7 {
				other.Actor += 3
			}
			context, want[other.Actor] = wire.AppendDot(context, other), other.Sequence
		}

		covered, entries := map[wire.CellID]uint64{}, 0
		for raw := c.composeOver([]byte("spread.a"), []byte("x"), dot, context); len(raw) > 0; {
			var record wire.Record
			rest, err := wire.NextStateRecord(raw, &record)
			if err != nil {
				t.Fatalf("%d siblings: %v", siblings, err)
			}

			raw = rest
			entries += record.EntryCount
			for dots := record.Context; len(dots) > 0; dots = dots[wire.DotSize:] {
				covered[wire.DotAt(dots).Actor] = wire.DotAt(dots).Sequence
			}
		}

		if entries != 1 || !maps.Equal(covered, want) {
			t.Errorf("%d siblings: %d entries, which supersede %d of %d writes", siblings, entries, len(covered), len(want))
		}
	}
}
