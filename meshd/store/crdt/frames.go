package crdt

import (
	"encoding/binary"

	"colloid.net/meshd/mesh/wire"
)

// FrameBudgetMin is the least budget that holds any single entry of up to wire.ValueMax bytes.
const FrameBudgetMin = wire.RecordHeadSize + wire.EntryHeaderSize + wire.ValueMax + wire.ProofMax +
	wire.DotSize + wire.NameMax

// Frames calls yield with fragments of the named register until it returns false. Each is at most budget bytes in
// AE_STATE form and has at most wire.FrameContextMax context actors. A fragment's context covers only its own entries,
// with entryless actors last, so each is a valid older state and may safely be lost, duplicated or reordered.
// The exception to the budget is an entry that exceeds it, which gets a fragment to itself.
//
// The record is valid only during the call, and yield must not modify the store. Frames panics if budget is below
// FrameBudgetMin.
func (s *Store) Frames(name []byte, budget int, yield func(*wire.Record) bool) {
	r, found := s.Get(name)
	if !found {
		return
	}
	s.FramesOf(r, budget, yield)
}

// FramesOf is like Frames for a register that the caller has found already.
func (s *Store) FramesOf(r Register, budget int, yield func(*wire.Record) bool) {
	if budget < FrameBudgetMin {
		panic("crdt: frame size limit is too small for one entry")
	}

	room := budget - wire.RecordHeadSize - len(r.Name())
	claims := r.ContextCount() - r.EntryCount() // actors without an entry
	claimsSent := 0
	entries := r.Entries()

	for len(entries) > 0 || claimsSent < claims {
		frame := &s.frame // a local variable would escape to the heap
		*frame = wire.Record{KeyHash: r.KeyHash(), Name: r.Name()}
		size := 0
		rest := entries

		for len(rest) > 0 && frame.EntryCount < wire.FrameContextMax {
			_, _, after, _ := wire.NextEntry(rest)
			needed := len(rest) - len(after) + wire.DotSize // the entry, and its dot in the context
			if size+needed > room && frame.EntryCount > 0 {
				break
			}
			size += needed
			frame.EntryCount++
			rest = after
		}

		frame.Entries = entries[: len(entries)-len(rest) : len(entries)-len(rest)]
		entries = rest

		// Claims fill the space after the last entry.
		take := 0
		if len(entries) == 0 {
			take = min(claims-claimsSent, wire.FrameContextMax-frame.EntryCount, max(room-size, 0)/wire.DotSize)
		}

		s.context = appendFrameContext(s.context[:0], r, frame.Entries, claimsSent, claimsSent+take)
		claimsSent += take
		frame.Context = s.context

		// The length check is only defensive: FrameBudgetMin leaves every frame space for an entry or a claim.
		if len(frame.Context) > 0 && !yield(frame) {
			return
		}
	}
}

// appendFrameContext appends the context of the actors of chosen, and of the actors without an entry
// in r from number low up to number high.
func appendFrameContext(dst []byte, r Register, chosen []byte, low, high int) []byte {
	all := r.Entries()
	claim := 0 // number of the next actor without an entry

	// All three lists are sorted by actor, so one pass walks them together.
	for rest := r.Context(); len(rest) > 0; rest = rest[wire.DotSize:] {
		actor := binary.BigEndian.Uint64(rest)
		for len(all) > 0 && binary.BigEndian.Uint64(all) < actor {
			_, _, all, _ = wire.NextEntry(all)
		}

		for len(chosen) > 0 && binary.BigEndian.Uint64(chosen) < actor {
			_, _, chosen, _ = wire.NextEntry(chosen)
		}

		if hasEntry := len(all) > 0 && binary.BigEndian.Uint64(all) == actor; hasEntry {
			if len(chosen) > 0 && binary.BigEndian.Uint64(chosen) == actor {
				dst = append(dst, rest[:wire.DotSize]...)
			}
			continue
		}

		if claim >= low && claim < high {
			dst = append(dst, rest[:wire.DotSize]...)
		}

		claim++
	}

	return dst
}
