package crdt

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"sort"
	"testing"

	"pgregory.net/rapid"

	"colloid.net/meshd/mesh/wire"
)

// TestIndexAgainstSortedMap drives index and arena with inserts, growth, shrinkage and removal and
// compares them with a map, with full and with colliding hashes.
// Covers: F16.
func TestIndexAgainstSortedMap(t *testing.T) {
	for _, mask := range []uint64{^uint64(0), 0xff << 56, 0xff, 0} {
		rapid.Check(t, func(t *rapid.T) { checkIndex(t, mask) })
	}
}

func checkIndex(t *rapid.T, mask uint64) {
	random := seeded(t)
	s := New(Options{Self: 1})
	s.hashMask = mask
	oracle := map[string]string{}

	sequence := uint64(0)
	for range random.IntN(600) {
		name := fmt.Sprintf("kv.app.%d", random.IntN(150))
		if random.IntN(3) == 0 {
			if i, found := s.find(s.Hash([]byte(name)), []byte(name)); found {
				s.drop(i)
			}
			delete(oracle, name)
			continue
		}

		sequence++
		value := string(bytes.Repeat([]byte{'a' + byte(sequence%26)}, 1+random.IntN(wire.ValueMax)))
		if s.Write([]byte(name), []byte(value), wire.Dot{Actor: 1, Sequence: sequence}).Rejected {
			t.Fatal("rejected")
		}

		oracle[name] = value
	}

	if s.Len() != len(oracle) {
		t.Fatalf("%d keys, want %d", s.Len(), len(oracle))
	}

	var wanted, got []string
	for name, value := range oracle {
		r, found := s.Get([]byte(name))
		if have, ok := r.Live(); !found || !ok || string(have) != value {
			t.Fatalf("%s: %v", name, found)
		}
		wanted = append(wanted, name)
	}

	sort.Slice(wanted, func(i, j int) bool {
		a, b := s.Hash([]byte(wanted[i])), s.Hash([]byte(wanted[j]))
		return a < b || a == b && wanted[i] < wanted[j]
	})

	s.Walk("kv.", func(r Register) bool {
		got = append(got, string(r.Name()))
		return true
	})
	if fmt.Sprint(got) != fmt.Sprint(wanted) {
		t.Fatalf("walk order %v, want %v", got, wanted)
	}

	steps := 0
	for r, ok := s.After(0, nil); ok; r, ok = s.After(r.KeyHash(), r.Name()) {
		if string(r.Name()) != wanted[steps] {
			t.Fatalf("after: %s, want %s", r.Name(), wanted[steps])
		}
		steps++
	}

	if steps != len(wanted) {
		t.Fatalf("after: %d steps of %d", steps, len(wanted))
	}

	for _, name := range wanted {
		i, _ := s.find(s.Hash([]byte(name)), []byte(name))
		s.drop(i)
	}

	for i := range s.arena.pages {
		if s.arena.pages[i].live != 0 {
			t.Fatal("a block was not released")
		}
	}

	if s.Root() != 0 {
		t.Fatal("an empty store has a root")
	}
}

// This fills each block with a pattern and checks that no other block overwrites it.
func TestArenaBlocksDoNotOverlap(t *testing.T) {
	random := rand.New(rand.NewPCG(3, 3))
	var a arena
	a.initialise(64 << 20)

	type block struct {
		ref  reference
		size int
		fill byte
	}

	var blocks []block
	for i := range 20_000 {
		if len(blocks) > 0 && random.IntN(5) < 2 {
			j := random.IntN(len(blocks))
			b := blocks[j]
			for _, at := range a.data(b.ref)[:b.size] {
				if at != b.fill {
					t.Fatalf("block of %d bytes was overwritten", b.size)
				}
			}

			a.release(b.ref)
			blocks[j] = blocks[len(blocks)-1]
			blocks = blocks[:len(blocks)-1]
			continue
		}

		size := 20 + random.IntN(600)
		if random.IntN(50) == 0 {
			size = random.IntN(40_000) + 1
		}

		ref := a.allocate(size)
		if ref == 0 || a.capacity(ref) < size || blockSize(size) != a.capacity(ref) {
			t.Fatalf("%d bytes: block %d of %d", size, ref, a.capacity(ref))
		}

		for j := range size {
			a.data(ref)[j] = byte(i)
		}

		blocks = append(blocks, block{ref, size, byte(i)})
	}
}

// At its hard limit the store reports that it is full but stays intact and accepts same-size updates. It recovers when
// space is freed.
// Covers: F50.
func TestHardLimit(t *testing.T) {
	s := New(Options{Self: 1, KeysMax: 100})
	for i := range 200 {
		dot := wire.Dot{Actor: 1, Sequence: uint64(i + 1)}
		if outcome := s.Write(gcKeyN(i), []byte("v"), dot); outcome.Rejected {
			t.Fatalf("key %d of 200 refused", i)
		}
	}

	if s.Degraded() {
		t.Fatal("degraded before anything was refused")
	}

	root := s.Root()
	r := newModel("spread.more").write("v", wire.Dot{Actor: 2, Sequence: 1}).record(s)
	if outcome := s.Merge(&r); !outcome.Rejected || !outcome.Full || !s.Degraded() || s.Root() != root {
		t.Fatalf("%+v, degraded %v", outcome, s.Degraded())
	}
	if outcome := s.Write(gcKeyN(3), []byte("w"), wire.Dot{Actor: 1, Sequence: 900}); !outcome.Changed {
		t.Fatal("an update that needs no extra space was refused")
	}

	for i := range 50 {
		at, _ := s.find(s.Hash(gcKeyN(i)), gcKeyN(i))
		s.drop(at)
	}

	if s.Degraded() || !s.Merge(&r).Changed {
		t.Fatal("does not recover")
	}
}

func gcKeyN(i int) []byte { return fmt.Appendf(nil, "spread.key%d", i) }

// Covers: F50.
func TestMemoryLimit(t *testing.T) {
	s := New(Options{Self: 1, MemoryMax: 1 << 20})
	value := make([]byte, wire.ValueMax)
	refused := false
	for i := range 4000 {
		outcome := s.Write(gcKeyN(i), value, wire.Dot{Actor: 1, Sequence: uint64(i + 1)})
		refused = refused || outcome.Full
	}

	if !refused || !s.Degraded() || s.arena.bytes > 1<<20 {
		t.Fatalf("refused %v, %d bytes", refused, s.arena.bytes)
	}

	stored := 0
	s.Walk("", func(r Register) bool { stored++; return true })
	if stored != s.Len() || stored < 1000 {
		t.Fatalf("%d of %d keys readable", stored, s.Len())
	}

	for i := range 4000 {
		s.Remove(gcKeyN(i))
	}

	if s.Degraded() {
		t.Fatal("the store is still degraded after its keys were removed")
	}
}

// Covers: F51.
func TestMemoryPerHealthKey(t *testing.T) {
	for _, count := range []int{50_000, 100_000} {
		s := New(Options{Self: 1, KeysMax: uint32(count)})
		fill(s, count)
		s.Root()
		if each := s.MemoryBytes() / count; each > 160 {
			t.Errorf("%d keys: %d bytes per key, want at most 160", count, each)
		}
		if count == 50_000 && s.MemoryBytes() > 40<<20 {
			t.Errorf("50,000 keys take %d bytes", s.MemoryBytes())
		}
	}
}

// TestNoAllocationPerMerge: deltas for keys that are there, new values included, allocate nothing.
// Covers: RES-1.
func TestNoAllocationPerMerge(t *testing.T) {
	s := New(Options{Self: 1, HashKey0: 1, HashKey1: 2})
	fill(s, 1000)
	value := make([]byte, 40)
	var records []wire.Record

	for i := range 1000 {
		records = append(records, healthRecord(s, i, 1, value[:15+i%26]))
	}

	sequence, i := uint64(2), 0
	merge := func(records []wire.Record) func() {
		return func() {
			if i++; i == len(records) {
				i = 0
				sequence++
			}
			putSequence(&records[i], sequence)
			if !s.Merge(&records[i]).Changed {
				t.Fatal("nothing changed")
			}
		}
	}
	if n := testing.AllocsPerRun(5000, merge(records)); n != 0 {
		t.Errorf("%v allocations per newer value", n)
	}

	if n := testing.AllocsPerRun(1000, func() { s.Merge(&records[0]) }); n != 0 {
		t.Errorf("%v allocations per known record", n)
	}

	status := newModel("health.0000000000000002.status")
	for actor := range wire.CellID(3) {
		status = status.write("x", wire.Dot{Actor: actor + 1, Sequence: 1})
	}

	r := status.record(s)
	s.Merge(&r)
	if n := testing.AllocsPerRun(1000, func() { s.Merge(&r) }); n != 0 {
		t.Errorf("%v allocations per status", n)
	}

	name := []byte("health.0000000000000002.status")
	if n := testing.AllocsPerRun(1000, func() {
		s.Frames(name, 1160, func(f *wire.Record) bool { return f.EntryCount == 1 })
		s.Root()
	}); n != 0 {
		t.Errorf("%v allocations per frame", n)
	}
}

// A register with no entries is absent, not in conflict.
// Covers: F45.
func TestEmptiedRegistersAreAbsent(t *testing.T) {
	s := New(Options{Self: 1, KeysMax: 100})
	name := []byte("spread.a")
	look := func() Register {
		r, found := s.Get(name)
		if !found {
			t.Fatal("no register")
		}
		return r
	}

	s.Write(name, []byte("v"), wire.Dot{Actor: 1, Sequence: 1 << wire.CounterBits})
	if look().Absent() {
		t.Fatal("a value is absent")
	}

	s.Merge(&wire.Record{KeyHash: s.Hash(name), Name: name,
		Context: wire.AppendDot(nil, wire.Dot{Actor: 1, Sequence: 1 << wire.CounterBits})})
	if r := look(); r.EntryCount() != 0 || !r.Absent() || r.Conflicted() {
		t.Fatalf("%d entries, absent %v", r.EntryCount(), r.Absent())
	}

	s.Write(name, nil, wire.Dot{Actor: 1, Sequence: 1<<wire.CounterBits + 1})
	if r := look(); !r.Absent() || !r.Deleted() {
		t.Fatal("a tombstone is a value")
	}
}
