package crdt

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"math"
	"slices"

	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// Entry is one value of a register, with its proof. Its slices alias a record or the store.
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

// Signed reports whether the register holds one entry with a ranked proof, and not concurrent values.
func (r Register) Signed() bool { return ranked(r.Category(), wire.ProofAt(r.Entries())) }

// ranked reports whether a proof has a rank. A writer's plain signature has none, nor do the signatures of a status's
// claimants.
func ranked(category schema.Category, proof []byte) bool {
	return len(proof) > 0 && len(proof) != wire.WriterProofSize && category != schema.Status
}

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

// Verifier checks an entry. It may read the store but must not modify it.
type Verifier func(name []byte, e Entry) Verdict

// mergeSigned keeps the greater of two signed entries. Duplicates and replays lose before their signature is checked.
func (s *Store) mergeSigned(position int, found bool, record *wire.Record, verify Verifier) (outcome Outcome) {
	e, duplicate := entryAt(record.Entries), false
	if found && s.at(position).Signed() {
		raw := s.at(position).Entries()
		old := entryAt(raw)
		valueOrder := bytes.Compare(e.Value, old.Value)

		// The bytes break a tie of ranks, so that every cell keeps the same entry.
		order := cmp.Or(cmp.Compare(e.Rank(), old.Rank()), valueOrder, bytes.Compare(e.Proof, old.Proof),
			bytes.Compare(record.Entries, raw))
		if order <= 0 {
			return outcome
		}

		duplicate = e.Dot == old.Dot && valueOrder != 0
	}

	if verify != nil {
		if verdict := verify(record.Name, e); verdict != Valid {
			return Outcome{Forged: verdict == Forged}
		}
	}

	category := schema.CategoryOf(record.Name)
	// The dot can show a cloned or restored cell only if it is authentic. Other categories' signatures do not cover it.
	if category == schema.SingleWriter {
		outcome.DuplicateDot = duplicate
		outcome.OwnDotAhead = e.Dot.Actor == s.self && e.Dot.Sequence > s.ownSequence
	}

	s.entries, s.context = append(s.entries[:0], record.Entries...), append(s.context[:0], record.Context...)
	isLocal := verify == nil // this cell wrote the record, or loaded it from its snapshot
	if s.isExemptFromLimits(record.Name, e, isLocal) {
		keysMax, bytesMax := s.setLimits(unlimited, unlimited)
		defer s.setLimits(keysMax, bytesMax)
	}

	s.commit(position, found, record.KeyHash, record.Name, category, 1, &outcome)
	return outcome
}

// isExemptFromLimits reports whether a record may exceed the store's limits. This cell's own admissions, revocations
// and disablings of keys always may.
func (s *Store) isExemptFromLimits(name []byte, e Entry, own bool) bool {
	if schema.FamilyOf(name).ID != schema.FamilyMember && !bytes.HasPrefix(name, []byte(schema.PrefixDisabled)) {
		return false
	}
	return own || (s.reserved != nil && s.reserved(name, e))
}

const unlimited = math.MaxInt / 2

// setLimits replaces the limits on keys and memory, and returns the previous ones.
func (s *Store) setLimits(keys, bytes int) (previousKeys, previousBytes int) {
	previousKeys, previousBytes = s.keysMax, s.arena.bytesMax
	s.keysMax, s.arena.bytesMax = keys, bytes
	return previousKeys, previousBytes
}

// verifyWriters checks the entries of a multi-value record that the store might take.
func (s *Store) verifyWriters(local Register, record *wire.Record, verify Verifier) Verdict {
	for rest := record.Entries; len(rest) > 0; {
		e := entryAt(rest)
		_, _, after, _ := wire.NextEntry(rest)
		raw := rest[:len(rest)-len(after)]
		rest = after

		seen := wire.ContextLookup(local.Context(), e.Dot.Actor)
		superseded := seen > e.Dot.Sequence

		duplicate := seen == e.Dot.Sequence && !conflicts(local, raw)
		if superseded || duplicate {
			continue
		}
		if verdict := verify(record.Name, e); verdict != Valid {
			return verdict
		}
	}

	return Valid
}

// conflicts reports whether the register has another entry with the same dot as raw.
func conflicts(r Register, raw []byte) bool {
	for rest := r.Entries(); len(rest) > 0; {
		dot, _, after, _ := wire.NextEntry(rest)
		if dot == wire.DotAt(raw) {
			return !bytes.Equal(rest[:len(rest)-len(after)], raw)
		}
		rest = after
	}
	return false
}

// verifyStatuses checks the entries of a status record, unless joining them changed nothing but the context.
func (s *Store) verifyStatuses(local Register, record *wire.Record, verify Verifier) Verdict {
	// s.entries holds the joined status. It is empty only if neither side has a value, which leaves nothing to verify.
	if len(s.entries) == 0 {
		return Valid
	}

	// The dot of the joined status is left out of the comparison, because it only follows the context.
	before := local.Entries()
	if len(before) > 0 && bytes.Equal(before[wire.DotSize:], s.entries[wire.DotSize:]) {
		return Valid
	}

	for rest := record.Entries; len(rest) > 0; _, _, rest, _ = wire.NextEntry(rest) {
		if verdict := verify(record.Name, entryAt(rest)); verdict != Valid {
			return verdict
		}
	}

	return Valid
}

// appendStatusProof appends the signature of each claimant of the joined status, taken from the entries that were
// joined. It appends nothing unless all have one.
func appendStatusProof(dst, joined []byte, sources ...[]byte) []byte {
	var claimants [schema.ClaimantsMax]wire.CellID
	begin := len(dst)
	for _, claimant := range schema.Claimants(claimants[:0], joined) {
		var best []byte
		for _, entries := range sources {
			for ; len(entries) > 0; _, _, entries, _ = wire.NextEntry(entries) {
				// A claimant can make several valid signatures, so the choice must not depend on their order.
				if proof := proofOf(entryAt(entries), joined, claimant); bytes.Compare(proof, best) > 0 {
					best = proof
				}
			}
		}

		if best == nil {
			return dst[:begin]
		}

		dst = append(dst, best...)
	}

	return dst
}

// proofOf returns a claimant's signature in a status entry, if that reports the same as joined.
func proofOf(e Entry, joined []byte, claimant wire.CellID) []byte {
	var buffer [schema.ClaimantsMax]wire.CellID
	claimants := schema.Claimants(buffer[:0], e.Value)
	at := slices.Index(claimants, claimant)
	if at < 0 || len(e.Proof) != len(claimants)*wire.WriterProofSize || !bytes.HasPrefix(e.Value, joined[:schema.StatusHeadSize]) {
		return nil
	}
	return e.Proof[at*wire.WriterProofSize:][:wire.WriterProofSize]
}

// Remove forgets a key without a tombstone. A peer that still has it can bring it back.
func (s *Store) Remove(name []byte) {
	if position, found := s.find(s.Hash(name), name); found {
		s.drop(position)
	}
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
		s.Remove(name)
	}

	return names
}

// plausible reports whether a cell can have reached an incarnation; see Options.Horizon.
func (s *Store) plausible(cell wire.CellID, incarnation uint32) bool {
	return s.horizon == nil || incarnation <= s.horizon(cell)
}
