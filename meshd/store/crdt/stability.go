package crdt

import (
	"encoding/binary"

	"colloid.net/meshd/mesh/wire"
)

// StableActorsMax limits the stability vector. Further actors count as 0, which only delays garbage collection.
const StableActorsMax = 1 << 16

// Stable returns the sequence up to which all of actor's writes are reflected in the store.
func (s *Store) Stable(actor wire.CellID) uint64 { return wire.ContextLookup(s.stable, actor) }

// AppendStable appends the whole vector, 16 bytes per actor, sorted by actor.
func (s *Store) AppendStable(dst []byte) []byte { return append(dst, s.stable...) }

// RaiseStable merges the vector that a peer sent at the start of a session that has now completed. It returns false and
// changes nothing if the vector fails wire.CheckVector.
func (s *Store) RaiseStable(raw []byte) bool {
	if wire.CheckVector(raw) != nil {
		return false
	}

	// s.entries collects the dots that advance the vector, and s.context receives the new vector.
	s.entries, s.context = s.entries[:0], s.context[:0]
	for ; len(raw) > 0; raw = raw[wire.DotSize:] {
		if dot := wire.DotAt(raw); dot.Sequence > s.Stable(dot.Actor) && s.mayBeStable(dot) {
			s.entries = wire.AppendDot(s.entries, dot)
		}
	}

	s.joinContexts(s.stable, s.entries)
	// Keeping the old vector only delays garbage collection.
	if len(s.context) <= StableActorsMax*wire.DotSize {
		s.stable = append(s.stable[:0], s.context...)
	}

	return true
}

// OwnStable declares that all of this cell's writes up to sequence are in the store, which holds if the write log is
// intact. After losing state, the caller must not call it for the tombstone grace period.
func (s *Store) OwnStable(sequence uint64) {
	if sequence == 0 || s.Stable(s.self) >= sequence {
		return
	}
	var raw [wire.DotSize]byte
	s.RaiseStable(wire.AppendDot(raw[:0], wire.Dot{Actor: s.self, Sequence: sequence}))
}

// Collect frees registers and returns their number. A deleted register is freed when every member's vector and the
// store's own cover its context; one without entries needs only the store's own. Pass an empty vector for a member that
// has not sent one.
func (s *Store) Collect(members [][]byte) int {
	if s.tombstones+s.emptied == 0 {
		return 0
	}

	floor := s.floor(members)
	freed := 0
	for leaf, ok := s.candidates.Next(0); ok; leaf, ok = s.candidates.Next(leaf + 1) {
		freed += s.collectLeaf(leaf, floor)
	}

	return freed
}

// floor returns the pointwise minimum of the stability vector and all members' vectors. A missing actor counts as 0.
func (s *Store) floor(members [][]byte) []byte {
	floor := append([]byte(nil), s.stable...)
	for _, vector := range members {
		kept := floor[:0]
		for rest := floor; len(rest) > 0; rest = rest[wire.DotSize:] {
			dot := wire.DotAt(rest)
			for len(vector) >= wire.DotSize && wire.DotAt(vector).Actor < dot.Actor {
				vector = vector[wire.DotSize:]
			}

			if len(vector) < wire.DotSize {
				break
			}
			if other := wire.DotAt(vector); other.Actor == dot.Actor {
				kept = wire.AppendDot(kept, wire.Dot{Actor: dot.Actor, Sequence: min(dot.Sequence, other.Sequence)})
			}
		}

		floor = kept
	}

	return floor
}

// collectLeaf does the work of Collect for one leaf. floor covers the writes that every member has seen. The leaf stays
// a candidate while it has registers to free later.
func (s *Store) collectLeaf(leaf int, floor []byte) (freed int) {
	waiting := false

	// The key hashes of the leaf range from first to last.
	first := uint64(leaf) << (64 - leafBits)
	last := first | (1<<(64-leafBits) - 1)
	for i := s.index.seek(tagOf(first)); i < len(s.index.slots); {
		if s.index.slots[i].reference == 0 {
			// No run crosses an empty slot, so the leaf goes on only if some of its home slots lie further on.
			if i >= s.index.home(tagOf(last)) {
				break
			}
			i++
			continue
		}

		r := s.at(i)
		if at := leafOf(r.KeyHash()); at != leaf {
			if at > leaf {
				break
			}
			i++
			continue
		}

		emptied := r.EntryCount() == 0
		switch {
		case r.Signed(): // a vector can be forged, so only Prune frees these
		case emptied && covered(r.Context(), s.stable), r.Deleted() && covered(r.Context(), floor):
			// The stability vector now rejects the overwritten entries in the register's place. A tombstone is an entry
			// itself, so it must also have reached every member.
			s.drop(i)
			freed++
			continue // the next entry has moved here
		case emptied || r.Deleted():
			waiting = true
		}

		i++
	}

	if !waiting {
		s.candidates.Clear(leaf)
	}

	return freed
}

// drop forgets the register at a position of the index.
func (s *Store) drop(position int) {
	r := s.at(position)
	s.uncount(r)
	if r.EntryCount() > 0 {
		s.merkle.touch(leafOf(r.KeyHash()))
	}
	s.arena.release(s.index.slots[position].reference)
	s.index.remove(position)
}

// covered reports whether every dot of a context is at or below the vector.
func covered(context, vector []byte) bool {
	for ; len(context) > 0; context = context[wire.DotSize:] {
		if wire.ContextLookup(vector, wire.CellID(binary.BigEndian.Uint64(context))) <
			binary.BigEndian.Uint64(context[8:]) {
			return false
		}
	}
	return true
}
