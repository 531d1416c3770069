package crdt

import (
	"bytes"

	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// A claim is a dot in a stability vector, or a dot in a context whose entry is absent. It states that the actor's
// writes up to that dot are superseded, and it carries no signature. The store accepts claims only up to the actor's
// claim limit, so the actor can outrank all of them by moving to an incarnation beyond that limit.

// withinLimit reports whether a claim is acceptable, and whether the actor's limit is known.
func (s *Store) withinLimit(claim wire.Dot) (within, known bool) {
	if s.claimLimit == nil {
		return true, true
	}
	limit, known := s.claimLimit(claim.Actor)
	return !known || claim.Incarnation() <= limit, known
}

// mayBeStable reports whether a claim may be in the stability vector. Leaving one out only delays garbage collection,
// so the vector takes none about an actor without a known limit.
func (s *Store) mayBeStable(claim wire.Dot) bool {
	if claim.Actor == s.self && claim.Sequence <= s.ownSequence {
		return true // this cell's next write outranks it anyway
	}
	within, known := s.withinLimit(claim)
	return within && known
}

// limitClaims returns record, or a copy in which each claim beyond its limit is lowered to the dot that the register has
// already. The copy is a valid older state, so an honest claim that overtook its actor's contact is merely late.
func (s *Store) limitClaims(local Register, record *wire.Record) *wire.Record {
	if len(record.Context) == record.EntryCount*wire.DotSize {
		return record // every dot has an entry, so there are no claims
	}

	context := s.limited.Context[:0]
	eachDot(record.Context, record.Entries, func(dot wire.Dot, entry []byte) {
		if entry == nil {
			if within, _ := s.withinLimit(dot); !within {
				dot.Sequence = min(dot.Sequence, wire.ContextLookup(local.Context(), dot.Actor))
			}
		}
		if dot.Sequence != 0 {
			context = wire.AppendDot(context, dot)
		}
	})

	s.limited = *record
	s.limited.Context = context
	return &s.limited
}

// eachDot yields every dot of a context with its encoded entry, which is nil for a claim.
func eachDot(context, entries []byte, yield func(dot wire.Dot, entry []byte)) {
	for ; len(context) > 0; context = context[wire.DotSize:] {
		dot := wire.DotAt(context)
		next, _, rest, ok := wire.NextEntry(entries)
		if !ok || next.Actor != dot.Actor {
			yield(dot, nil)
			continue
		}
		yield(dot, entries[:len(entries)-len(rest)])
		entries = rest
	}
}

// Dots yields every dot of the register's context, with the size in bytes of its entry or 0 if it has none.
func (r Register) Dots(yield func(dot wire.Dot, entrySize int)) {
	eachDot(r.Context(), r.Entries(), func(dot wire.Dot, entry []byte) { yield(dot, len(entry)) })
}

// DropExcessiveClaims removes the claims beyond their limits, and returns the names of the registers that changed. A
// context gets such claims while their actor's limit is unknown.
func (s *Store) DropExcessiveClaims() (names [][]byte) {
	stable := s.stable[:0]
	for rest := s.stable; len(rest) > 0; rest = rest[wire.DotSize:] {
		if claim := wire.DotAt(rest); s.mayBeStable(claim) {
			stable = wire.AppendDot(stable, claim)
		}
	}

	s.stable = stable

	acceptable := func(dot wire.Dot, entrySize int) bool {
		within, _ := s.withinLimit(dot)
		return within || entrySize > 0
	}

	s.Walk("", func(r Register) bool {
		// An excessive claim blocks its actor's writes, except to a status, which WriteProven accepts with any dot.
		// A register with an entry for every dot has no claims.
		if r.Category() == schema.Status || r.ContextCount() == r.EntryCount() {
			return true
		}

		excessive := false
		r.Dots(func(dot wire.Dot, entrySize int) { excessive = excessive || !acceptable(dot, entrySize) })
		if excessive {
			names = append(names, bytes.Clone(r.Name()))
		}

		return true
	})

	for _, name := range names {
		s.KeepDots(name, acceptable)
	}

	return names
}

// KeepDots makes a register forget the dots that keep rejects, together with their entries. A peer that still has them
// can bring them back. A register with no dot left is removed; a status that has one keeps its value, whichever dots
// go. A signed register is left alone. entrySize is 0 for a dot that has no entry.
func (s *Store) KeepDots(name []byte, keep func(dot wire.Dot, entrySize int) bool) {
	hash := s.Hash(name)
	position, found := s.find(hash, name)
	if !found || s.at(position).Signed() {
		return
	}

	r := s.at(position)
	count := 0
	s.entries = s.entries[:0]
	s.context = s.context[:0]

	eachDot(r.Context(), r.Entries(), func(dot wire.Dot, entry []byte) {
		if !keep(dot, len(entry)) {
			return
		}
		s.context = wire.AppendDot(s.context, dot)
		if entry != nil && r.Category() != schema.Status {
			s.entries = append(s.entries, entry...)
			count++
		}
	})
	if len(s.context) == 0 {
		s.drop(position)
		return
	}

	if r.Category() == schema.Status {
		// The dot of a status is the highest of its context, so the entry must be built again.
		count = s.joinStatus(r.Entries(), nil)
	}

	// The smaller copy is written before the old one is freed, which must work in a full store too.
	keysMax, bytesMax := s.setLimits(unlimited, unlimited)
	defer s.setLimits(keysMax, bytesMax)

	s.commit(position, true, hash, name, r.Category(), count, &Outcome{})
}
