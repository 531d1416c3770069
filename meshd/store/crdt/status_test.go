package crdt

import (
	"testing"

	"pgregory.net/rapid"

	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// Merging statuses is associative, commutative and idempotent, including contexts and digests, and always leaves one
// entry.
// Covers: F47.
func TestStatusIsAMaxRegister(t *testing.T) {
	name := schema.StatusKey(5)
	rapid.Check(t, func(t *rapid.T) {
		random := seeded(t)
		h := newHistory(random, name, 2+random.IntN(5))
		for i := range h.next {
			h.next[i] = uint64(random.IntN(100)) // vary the incarnations, so that sequences of different cells are unrelated
		}

		for range 2 + random.IntN(25) {
			h.step()
		}

		if len(h.states) < 3 {
			return
		}

		pick := func() *Store {
			s := New(Options{Self: 99})
			r := h.states[random.IntN(len(h.states))].record(s)
			s.Merge(&r)
			return s
		}

		join := func(a, b *Store) *Store {
			s := New(Options{Self: 99})
			for _, from := range []*Store{a, b} {
				exchange(from, s, []byte(name))
			}
			return s
		}

		a, b, c := pick(), pick(), pick()
		left, right := join(join(a, b), c), join(a, join(b, c))
		if left.Root() != right.Root() || join(a, b).Root() != join(b, a).Root() || join(a, a).Root() != a.Root() {
			t.Fatal("the join depends on order or grouping")
		}

		r, _ := left.Get([]byte(name))
		dot, _, ok := r.Latest()
		if r.EntryCount() != 1 || !ok || wire.ContextLookup(r.Context(), dot.Actor) != dot.Sequence {
			t.Fatalf("%d entries, dot %v", r.EntryCount(), dot)
		}
	})
}

// Covers: F47.
func TestLocalWriteNeverLowersTheStatus(t *testing.T) {
	s := New(Options{Self: 1})
	name := []byte(schema.StatusKey(5))
	claim := func(life schema.MemberState, by wire.CellID) []byte {
		return schema.AppendCellStatus(nil,
			schema.CellStatus{MemberState: life, Incarnation: 3, Claimants: []wire.CellID{by}})
	}

	dead := claim(schema.Dead, 2)
	alive := claim(schema.Alive, 5)
	s.Write(name, dead, wire.Dot{Actor: 1, Sequence: 1})
	s.Write(name, alive, wire.Dot{Actor: 1, Sequence: 2})
	r, _ := s.Get(name)

	value, ok := r.Live()
	if !ok || string(value) != string(dead) {
		t.Fatalf("value % x", value)
	}
	if outcome := s.Write(name, nil, wire.Dot{Actor: 1, Sequence: 3}); !outcome.Rejected {
		t.Fatal("a status was deleted")
	}

	accused := claim(schema.Dead, 1)
	s.Write(name, accused, wire.Dot{Actor: 1, Sequence: 4})
	r, _ = s.Get(name)
	value, _ = r.Live()
	if status, err := schema.ParseCellStatus(value); err != nil || len(status.Claimants) != 2 {
		t.Fatalf("claimants were not merged: %+v, %v", status, err)
	}
}
