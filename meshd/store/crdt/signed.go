package crdt

import (
	"bytes"
	"cmp"
	"encoding/binary"

	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// Entry is the content of a signed register. Its slices alias a record or the store.
type Entry struct {
	Dot   wire.Dot
	Value []byte // empty for a tombstone
	Proof []byte // see wire.AppendSignedEntry
}

// Rank orders the entries of one key. The signature must cover it.
func (e Entry) Rank() uint64 { return binary.BigEndian.Uint64(e.Proof) }

func entryAt(raw []byte) Entry {
	dot, value, _, _ := wire.NextEntry(raw)
	return Entry{dot, value, wire.ProofAt(raw)}
}

// Signed reports whether the register holds an entry with a proof.
func (r Register) Signed() bool { return len(wire.ProofAt(r.Entries())) > 0 }

// SignedEntry returns the entry of a signed register.
func (r Register) SignedEntry() Entry { return entryAt(r.Entries()) }

// Verdict is the result of verifying an entry.
type Verdict uint8

// Verdicts.
const (
	Forged  Verdict = iota // no correct cell sends this entry
	Ignored                // obsolete or not verifiable here; anti-entropy offers it again
	Valid
)

// Verifier checks a signed entry. It may read the store but must not modify it.
type Verifier func(name []byte, e Entry) Verdict

// mergeSigned keeps the greater of two signed entries. Duplicates and replays lose before their signature is checked.
func (s *Store) mergeSigned(position int, found bool, record *wire.Record, verify Verifier) (outcome Outcome) {
	if !found && !wire.ValidName(record.Name) {
		return Outcome{Rejected: true}
	}
	e, duplicate := entryAt(record.Entries), false
	if found && s.at(position).Signed() {
		raw := s.at(position).Entries()
		old := entryAt(raw)
		values := bytes.Compare(e.Value, old.Value)
		if cmp.Or(cmp.Compare(e.Rank(), old.Rank()), values, bytes.Compare(e.Proof, old.Proof),
			bytes.Compare(record.Entries, raw)) <= 0 {
			return outcome
		}
		duplicate = e.Dot == old.Dot && values != 0
	}
	if verify != nil {
		if verdict := verify(record.Name, e); verdict != Valid {
			return Outcome{Forged: verdict == Forged}
		}
	}
	category := schema.CategoryOf(record.Name)
	if category == schema.SingleWriter { // other signatures do not cover the dot
		outcome.DuplicateDot = duplicate
		outcome.OwnDotAhead = e.Dot.Actor == s.self && e.Dot.Sequence > s.ownSequence
	}
	s.entries, s.context = append(s.entries[:0], record.Entries...), append(s.context[:0], record.Context...)
	s.commit(position, found, record.KeyHash, record.Name, category, 1, &outcome)
	return outcome
}

// Prune frees the obsolete signed registers and returns their names. The verifier must ignore the same entries, or
// anti-entropy restores them.
func (s *Store) Prune(obsolete func(name []byte, e Entry) bool) (names [][]byte) {
	s.Walk("", func(r Register) bool {
		if r.Signed() && obsolete(r.Name(), r.SignedEntry()) {
			names = append(names, bytes.Clone(r.Name()))
		}
		return true
	})
	for _, name := range names {
		position, _ := s.find(s.Hash(name), name)
		s.drop(position)
	}
	return names
}

func (s *Store) plausible(cell wire.CellID, incarnation uint32) bool {
	return s.horizon == nil || incarnation <= s.horizon(cell)
}
