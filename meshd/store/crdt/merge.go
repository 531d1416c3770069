package crdt

import (
	"bytes"
	"cmp"
	"encoding/binary"

	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// Merge joins a copy of record into the store. An entry survives if both sides have it or the other side's context does
// not cover it, and contexts take the maximum per actor. Merge is commutative, associative and idempotent, and does not
// allocate for an existing key. It trusts proofs, so records from peers must go through MergeVerified.
func (s *Store) Merge(record *wire.Record) Outcome { return s.MergeVerified(record, nil) }

// MergeVerified is like Merge, but an entry that would change the store must first pass verify. A nil verify trusts the
// record, as Merge does.
func (s *Store) MergeVerified(record *wire.Record, verify Verifier) Outcome {
	if len(record.Name) == 0 || !wellFormed(record) {
		return Outcome{Rejected: true}
	}

	hash := s.Hash(record.Name)
	if hash != record.KeyHash {
		return Outcome{Rejected: true}
	}

	position, found := s.find(hash, record.Name)
	local, category := emptyRegister, schema.Operator
	switch {
	case found:
		local = s.at(position)
		category = local.Category()
	case !wire.ValidName(record.Name):
		return Outcome{Rejected: true}
	default:
		category = schema.CategoryOf(record.Name)
	}

	if !rankedEntryIsAlone(category, record) {
		return Outcome{Rejected: true}
	}
	if isSignedRegister := ranked(category, wire.ProofAt(record.Entries)); isSignedRegister {
		return s.mergeSigned(position, found, record, verify)
	}

	// The record has no ranked proof, so it must not replace a signed entry, and a peer must not send it for a signed
	// key.
	needsSignature := local.Signed() || (verify != nil && schema.RequiresSignature(record.Name))
	if needsSignature {
		return Outcome{Forged: true}
	}

	// mergeValues verifies a status, because only the join shows whether that is necessary.
	if verify != nil && category != schema.Status {
		if verdict := s.verifyWriters(local, record, verify); verdict != Valid {
			return Outcome{Forged: verdict == Forged} // an entry that cannot be verified yet is only ignored
		}
		record = s.limitClaims(local, record)
	}

	return s.mergeValues(position, found, local, category, record, verify)
}

// rankedEntryIsAlone reports whether a ranked proof occurs only in a record of one entry and no other context.
func rankedEntryIsAlone(category schema.Category, record *wire.Record) bool {
	for rest := record.Entries; len(rest) > 0; _, _, rest, _ = wire.NextEntry(rest) {
		if ranked(category, wire.ProofAt(rest)) && len(record.Context) != wire.DotSize {
			return false
		}
	}
	return true
}

// mergeValues merges a record into a multi-value register or a status. position and found are the results of find, and
// local is the stored register or an empty one. The join is built in the scratch buffers, and stored only by commit.
func (s *Store) mergeValues(position int, found bool, local Register, category schema.Category, record *wire.Record,
	verify Verifier) (outcome Outcome) {
	hash := record.KeyHash
	outcome.OwnDotAhead = wire.ContextLookup(record.Context, s.self) > s.ownSequence
	if found && s.mergeNewer(local, position, record, &outcome) {
		return outcome
	}

	s.entries, s.context, s.stale = s.entries[:0], s.context[:0], s.stale[:0]
	s.joinContexts(local.Context(), record.Context)
	var count int
	if category == schema.Status {
		count = s.joinStatus(local.Entries(), record.Entries)
	} else {
		count, outcome.DuplicateDot = s.joinEntries(local, record)
	}

	if category == schema.Status && verify != nil {
		_, joined, _, _ := wire.NextEntry(s.entries)
		if cell, incarnation := schema.StatusRun(record.Name, joined); !s.plausible(cell, incarnation) {
			return outcome // its incarnation is so high that the cell could never refute it; see Options.Horizon
		}
		if verdict := s.verifyStatuses(local, record, verify); verdict != Valid {
			return Outcome{Forged: verdict == Forged}
		}
	}

	if len(s.stale) > 0 {
		// The sender holds entries that have been overwritten. StaleAnswer builds the reply from these fields.
		outcome.Stale = true
		s.staleHash, s.staleName = hash, append(s.staleName[:0], record.Name...)
	}

	if !found && count == 0 && covered(s.context, s.stable) {
		return outcome // a new register without entries, which the next Collect would free anyway
	}

	s.commit(position, found, hash, record.Name, category, count, &outcome)
	if category == schema.Status && !outcome.Changed {
		// The context of a status keeps a forged dot of this cell for good, so every duplicate would report it again.
		// Such a dot blocks no write; see WriteProven.
		outcome.OwnDotAhead = false
	}

	return outcome
}

// mergeNewer is the fast path for a duplicate, or an update by a key's only writer, which it copies over the stored
// entry. It reports whether the merge is complete. If not, it has changed nothing and the general merge must run.
func (s *Store) mergeNewer(local Register, position int, record *wire.Record, outcome *Outcome) bool {
	singleIncoming := len(record.Context) == wire.DotSize && record.EntryCount == 1
	if !singleIncoming || local.EntryCount() != 1 || local.ContextCount() != 1 {
		return false
	}
	if local.Category() == schema.Status {
		return false // a later status is joined with the stored one, and does not replace it
	}

	stored, incoming := local.Entries(), record.Entries
	storedDot, incomingDot := wire.DotAt(stored), wire.DotAt(incoming)
	if storedDot.Actor != incomingDot.Actor {
		return false
	}
	if incomingDot.Sequence == storedDot.Sequence {
		return bytes.Equal(stored, incoming) // joinEntries chooses between different entries with one dot
	}
	if wire.ContextLookup(s.stable, incomingDot.Actor) >= incomingDot.Sequence {
		return false // the sender needs a stale answer; see noteIfStale
	}

	if incomingDot.Sequence < storedDot.Sequence {
		return true // already overwritten
	}

	size := local.size() - len(stored) + len(incoming)
	if blockSize(size) != s.arena.capacity(s.index.slots[position].reference) {
		return false // the register must move to a block of another size
	}
	if emptied := len(entryAt(incoming).Value) == 0; emptied != (len(entryAt(stored).Value) == 0) {
		return false // a value becomes a tombstone or the reverse, and only commit updates the count of tombstones
	}

	// The header's length of the entries comes first, because Entries and Context read it.
	local.setEntriesSize(len(incoming))
	copy(local.Entries(), incoming)
	copy(local.Context(), record.Context)
	s.merkle.touch(leafOf(local.KeyHash()))
	outcome.Changed = true
	return true
}

// emptyRegister represents an absent key in a merge.
var emptyRegister = Register{make([]byte, registerHeader)}

// Write supersedes all current values of a key, resolving any conflict. An empty value is a tombstone. For status keys
// the value is joined with the current one instead, and tombstones are rejected.
//
// If the register has already seen the dot's sequence or a later one, the write is rejected with OwnDotAhead set.
func (s *Store) Write(name, value []byte, dot wire.Dot) Outcome {
	return s.WriteProven(name, value, nil, dot)
}

// WriteProven is like Write, with the writer's proof; see wire.WriterProofSize.
func (s *Store) WriteProven(name, value, proof []byte, dot wire.Dot) Outcome {
	var scratch [wire.DotSize]byte
	category := schema.CategoryOf(name)
	validDot := dot.Actor.Valid() && dot.Sequence != 0
	deletesStatus := category == schema.Status && len(value) == 0

	validValue := schema.Fits(name, value) && !deletesStatus
	if !wire.ValidName(name) || !validValue || !validDot {
		return Outcome{Rejected: true}
	}

	hash := s.Hash(name)
	position, found := s.find(hash, name)
	local := emptyRegister
	if found {
		local = s.at(position)
	}

	// Only an entry with a ranked proof can replace a signed one; see mergeSigned. A writer's proof has no rank.
	if local.Signed() {
		return Outcome{Rejected: true}
	}

	// A status is joined whatever its dot, so that a forged context cannot block a refutation.
	if category != schema.Status && wire.ContextLookup(local.Context(), dot.Actor) >= dot.Sequence {
		return Outcome{Rejected: true, OwnDotAhead: true}
	}

	s.entries, s.context, s.stale = s.entries[:0], s.context[:0], s.stale[:0]
	s.joinContexts(local.Context(), wire.AppendDot(scratch[:0], dot))
	if category == schema.Status {
		var entry [wire.EntryHeaderSize + wire.ValueMax + wire.WriterProofSize]byte
		s.joinStatus(local.Entries(), wire.AppendSignedEntry(entry[:0], dot, value, proof))
	} else {
		s.entries = wire.AppendSignedEntry(s.entries, dot, value, proof)
	}

	var outcome Outcome
	s.commit(position, found, hash, name, category, 1, &outcome)
	if !outcome.Rejected && dot.Actor == s.self {
		s.RaiseOwnSequence(dot.Sequence)
	}

	return outcome
}

// StaleAnswer sets answer to the response to the last stale Merge: a record with no entries whose context lists the
// superseded dots. It is valid until the next mutation.
func (s *Store) StaleAnswer(answer *wire.Record) {
	*answer = wire.Record{KeyHash: s.staleHash, Name: s.staleName, Context: s.stale}
}

// joinContexts writes the pointwise maximum of two contexts to s.context.
func (s *Store) joinContexts(a, b []byte) {
	out := s.context
	for len(a) > 0 && len(b) > 0 {
		actorA, actorB := binary.BigEndian.Uint64(a), binary.BigEndian.Uint64(b)
		switch {
		case actorA < actorB:
			out, a = append(out, a[:wire.DotSize]...), a[wire.DotSize:]
		case actorB < actorA:
			out, b = append(out, b[:wire.DotSize]...), b[wire.DotSize:]
		default:
			greater := a
			if binary.BigEndian.Uint64(b[8:]) > binary.BigEndian.Uint64(a[8:]) {
				greater = b
			}
			out = append(out, greater[:wire.DotSize]...)
			a, b = a[wire.DotSize:], b[wire.DotSize:]
		}
	}

	out = append(out, a...)
	s.context = append(out, b...)
}

// joinEntries writes the surviving entries to s.entries, sorted by actor, and the stale dots to s.stale. count is the
// number of those entries, and duplicate is set if two different values have the same dot.
func (s *Store) joinEntries(local Register, record *wire.Record) (count int, duplicate bool) {
	ours, theirs := local.Entries(), record.Entries
	localContext := local.Context()
	for len(ours) > 0 || len(theirs) > 0 {
		ourDot, ourValue, ourRest, haveOurs := wire.NextEntry(ours)
		theirDot, theirValue, theirRest, haveTheirs := wire.NextEntry(theirs)
		keep := []byte(nil)
		switch {
		case haveOurs && (!haveTheirs || ourDot.Actor < theirDot.Actor):
			// Only the store has an entry of this actor. It stays unless the sender has seen it and dropped it.
			if wire.ContextLookup(record.Context, ourDot.Actor) < ourDot.Sequence {
				keep = ours[:len(ours)-len(ourRest)]
			}
			ours = ourRest
		case haveTheirs && (!haveOurs || theirDot.Actor < ourDot.Actor):
			// Only the record has one. It is added unless the store has seen it and dropped it.
			stale := s.noteIfStale(theirDot)
			if !stale && wire.ContextLookup(localContext, theirDot.Actor) < theirDot.Sequence {
				keep = theirs[:len(theirs)-len(theirRest)]
			}
			theirs = theirRest
		case !haveOurs:
			panic("crdt: malformed entries passed validation")
		default: // same actor on both sides: the later dot wins, and equal dots merge
			oursWins := ourDot.Sequence > theirDot.Sequence
			if ourDot == theirDot {
				// A cloned cell can give two values one dot. Every cell must keep the same one.
				order := bytes.Compare(ourValue, theirValue)
				duplicate = duplicate || order != 0
				oursWins = cmp.Or(order, bytes.Compare(wire.ProofAt(ours), wire.ProofAt(theirs))) >= 0
			}

			// If their entry is later but stale, it has overwritten ours and was overwritten itself, so neither stays.
			stale := ourDot != theirDot && s.noteIfStale(theirDot)
			if oursWins {
				keep = ours[:len(ours)-len(ourRest)]
			} else if !stale {
				keep = theirs[:len(theirs)-len(theirRest)]
			}

			ours, theirs = ourRest, theirRest
		}

		if keep != nil {
			s.entries = append(s.entries, keep...)
			count++
		}
	}

	return count, duplicate
}

// noteIfStale reports whether the stability vector covers an entry that the store lacks, meaning that it was
// overwritten, and adds its dot to s.stale if so. The sender needs an answer even if the register's context also covers
// the dot, because the register may be collected before the sender sees it.
func (s *Store) noteIfStale(dot wire.Dot) bool {
	if wire.ContextLookup(s.stable, dot.Actor) < dot.Sequence {
		return false
	}
	s.stale = wire.AppendDot(s.stale, dot)
	return true
}

// joinStatus writes the single entry of a max-register: the least upper bound of the values, with the highest dot of
// the joined context, which must already be in s.context. This makes the register a product of two lattices, so merge
// order is irrelevant. The empty value is the bottom element and yields no entry. a is the stored entry, if any, and b
// holds the incoming entries.
func (s *Store) joinStatus(a, b []byte) (count int) {
	_, valueA, _, _ := wire.NextEntry(a)

	// The joins write to these buffers, so that a merge does not allocate. After an empty value, a join may write to the
	// buffer that holds joined, which JoinStatusValues allows.
	var scratch [2][wire.ValueMax]byte
	joined := append(scratch[0][:0], valueA...)
	for i, rest := 0, b; len(rest) > 0; i++ {
		var valueB []byte
		_, valueB, rest, _ = wire.NextEntry(rest)
		switch {
		case len(valueB) == 0: // the bottom element adds nothing
		case len(joined) == 0:
			joined = append(joined, valueB...)
		default:
			joined = schema.JoinStatusValues(scratch[(i+1)%2][:0], joined, valueB)
		}
	}

	if len(joined) == 0 {
		return 0
	}

	var greatest wire.Dot
	for rest := s.context; len(rest) > 0; rest = rest[wire.DotSize:] {
		if dot := wire.DotAt(rest); dotLess(greatest, dot) {
			greatest = dot
		}
	}

	var proof [wire.ProofMax]byte
	s.entries = wire.AppendSignedEntry(s.entries, greatest, joined, appendStatusProof(proof[:0], joined, a, b))
	return 1
}

// commit stores the register that s.entries and s.context describe, with count entries, and reports the effect in
// outcome. position and found are the results of find.
func (s *Store) commit(position int, found bool, hash uint64, name []byte, category schema.Category, count int,
	outcome *Outcome) {
	size := registerHeader + len(name) + len(s.entries) + len(s.context)
	if count > countMax || len(s.context)/wire.DotSize > countMax || size > registerSizeMax {
		s.refuse(outcome)
		return
	}
	if !found {
		s.commitNew(position, hash, name, category, count, outcome)
		return
	}

	old := s.at(position)
	if old.EntryCount() == count && bytes.Equal(old.Context(), s.context) &&
		bytes.Equal(old.Entries(), s.entries) {
		return // unchanged
	}

	// The register is overwritten in place, unless it needs a block of another size.
	oldBlock := s.index.slots[position].reference
	newBlock := oldBlock
	if blockSize(size) != s.arena.capacity(oldBlock) {
		newBlock = s.arena.allocate(size)
		if newBlock == 0 {
			s.refuse(outcome)
			return
		}
	}

	wasConflicted := old.Conflicted()
	hadEntries := old.EntryCount() > 0
	s.uncount(old)

	// name may point into the old register, which stays intact until the new one is written.
	putRegister(s.arena.data(newBlock), hash, name, category, s.entries, count, s.context)
	if newBlock != oldBlock {
		s.arena.release(oldBlock)
		s.index.slots[position].reference = newBlock
	}

	r := s.at(position)
	s.count(r)

	// A register without entries is not part of the Merkle tree.
	if hadEntries || count > 0 {
		s.merkle.touch(leafOf(hash))
	}

	outcome.Changed = true
	outcome.Conflicted = !wasConflicted && r.Conflicted()
	outcome.Resolved = wasConflicted && !r.Conflicted()
}

// commitNew is commit for a key that the store does not have yet.
func (s *Store) commitNew(position int, hash uint64, name []byte, category schema.Category, count int,
	outcome *Outcome) {
	indexFull := s.index.count >= 1<<indexBitsMax*3/4 // the largest table cannot grow, so it takes keys up to 75% load
	if s.index.count >= s.keysMax || indexFull {
		s.refuse(outcome)
		return
	}

	ref := s.arena.allocate(registerHeader + len(name) + len(s.entries) + len(s.context))
	if ref == 0 {
		s.refuse(outcome)
		return
	}

	putRegister(s.arena.data(ref), hash, name, category, s.entries, count, s.context)
	s.index.insert(position, tagOf(hash), ref)
	r := Register{s.arena.data(ref)}
	s.count(r)
	if count > 0 { // a register without entries is not part of the Merkle tree
		s.merkle.touch(leafOf(hash))
	}

	outcome.Changed = true
	outcome.Conflicted = r.Conflicted()
}

func (s *Store) refuse(outcome *Outcome) {
	s.refused = true
	*outcome = Outcome{Rejected: true, Full: true}
}

// count and uncount maintain the totals of conflicts, tombstones, empty registers and writers.
func (s *Store) count(r Register) {
	s.countWriters(r, 1)
	switch {
	case r.EntryCount() == 0:
		s.emptied++
		s.candidates.Set(leafOf(r.KeyHash()))
	case r.Deleted() && !r.Signed(): // Collect never frees a signed tombstone
		s.tombstones++
		s.candidates.Set(leafOf(r.KeyHash()))
	}

	if r.Conflicted() {
		s.conflicts++
	}
}

// countWriters adds change to the total of each entry's writer; see Written.
func (s *Store) countWriters(r Register, change int) {
	if !schema.NamesWriter(r.Name()) {
		return
	}

	for rest := r.Entries(); len(rest) > 0; {
		var dot wire.Dot
		dot, _, rest, _ = wire.NextEntry(rest)
		s.written[dot.Actor] += change
		if s.written[dot.Actor] == 0 {
			delete(s.written, dot.Actor)
		}
	}
}

// uncount undoes count. It leaves the candidates to collectLeaf, because a leaf may have other tombstones.
func (s *Store) uncount(r Register) {
	s.countWriters(r, -1)
	switch {
	case r.EntryCount() == 0:
		s.emptied--
	case r.Deleted() && !r.Signed():
		s.tombstones--
	}

	if r.Conflicted() {
		s.conflicts--
	}
}

// wellFormed checks the invariants that Merge relies on. It repeats package wire's checks for records from disk. Names
// are checked only when a key is created.
func wellFormed(record *wire.Record) bool {
	context := record.Context
	if len(context)%wire.DotSize != 0 || len(context)/wire.DotSize > countMax ||
		len(context) == 0 {
		return false
	}

	last := wire.CellID(0)
	for rest := context; len(rest) > 0; rest = rest[wire.DotSize:] {
		dot := wire.DotAt(rest)
		if dot.Actor <= last || !dot.Actor.Valid() || dot.Sequence == 0 {
			return false
		}
		last = dot.Actor
	}

	count := 0
	last = 0
	for rest := record.Entries; len(rest) > 0; count++ {
		dot, value, after, ok := wire.NextEntry(rest)
		if !ok || !schema.Fits(record.Name, value) {
			return false
		}

		// Entries are sorted by writer, and each is its writer's latest write in the context.
		if dot.Actor <= last || wire.ContextLookup(context, dot.Actor) != dot.Sequence {
			return false
		}

		last, rest = dot.Actor, after
	}

	return count == record.EntryCount && count <= countMax
}
