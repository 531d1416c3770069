package crdt

import (
	"bytes"

	"github.com/dchest/siphash"

	"colloid.net/meshd/mesh/wire"
)

// Options configures a Store.
type Options struct {
	Self wire.CellID
	// HashKey0 and HashKey1 are the cluster-wide SipHash key for names and digests.
	HashKey0, HashKey1 uint64
	// KeysMax is the soft key limit, which the caller enforces; 0 means KeysDefault. The store's hard limit is twice
	// that.
	KeysMax uint32
	// MemoryMax is the hard limit in bytes of register memory (0 = 4096 per key of KeysMax, at least 16 MiB).
	MemoryMax int
	// OwnSequence is the last sequence this run may already have used, normally incarnation << 40.
	OwnSequence uint64
	// Horizon, if set, returns the highest plausible incarnation of a cell. A status beyond it is ignored, because the
	// cell could never refute it. It is offered again in every session.
	Horizon func(wire.CellID) uint32
	// ClaimLimit, if set, returns the highest incarnation of a cell that a peer's context or stability vector may claim
	// to supersede. known is false if the store has no record of the cell.
	ClaimLimit func(wire.CellID) (incarnation uint32, known bool)
	// Reserved, if set, reports whether a peer's membership record, or its disabling of an operator's key, is exempt
	// from the limits.
	Reserved func(name []byte, e Entry) bool
}

// KeysDefault is the default for Options.KeysMax.
const KeysDefault = 65536

// These determine the default for Options.MemoryMax.
const (
	defaultBytesPerKey = 4096
	defaultMemoryMin   = 16 << 20
)

// Outcome is the result of a mutation. The zero value means that nothing changed.
type Outcome struct {
	// Changed is set if the register changed and should be gossiped.
	Changed bool
	// Conflicted is set if an operator key has just entered CONFLICT, and Resolved if it has just left it.
	Conflicted, Resolved bool
	// DuplicateDot is set if two different values have the same dot, which indicates a cloned or forged cell.
	DuplicateDot bool
	// OwnDotAhead is set if the record has a dot of this cell that this run has not issued. The caller must raise the
	// incarnation above it before the next write.
	OwnDotAhead bool
	// Rejected is set if the record is malformed, has the wrong key hash, or does not fit. Nothing changed, and the
	// record must not be acknowledged.
	Rejected bool
	// Full is set with Rejected if the store is at its limit.
	Full bool
	// Stale is set if the record has entries that the stability vector shows to be superseded. The caller should reply
	// with StaleAnswer.
	Stale bool
	// Forged is set if the record lacks a valid signature. Nothing changed. The record is still acknowledged, so that it
	// cannot keep a session from completing.
	Forged bool
}

// Store is the replicated state of one cell. It is not safe for concurrent use.
type Store struct {
	self               wire.CellID
	hashKey0, hashKey1 uint64
	hashMask           uint64 // all ones, except in tests that force collisions
	ownSequence        uint64
	keysMax            int
	horizon            func(wire.CellID) uint32
	claimLimit         func(wire.CellID) (uint32, bool)
	reserved           func(name []byte, e Entry) bool
	refused            bool // a mutation was rejected as Full; see Degraded

	arena arena
	index index

	stable []byte // stability vector: (actor, sequence) pairs sorted by actor

	conflicts  int                 // operator keys with several entries
	tombstones int                 // registers whose entries are all tombstones
	emptied    int                 // registers without entries
	candidates LeafSet             // leaves that may have registers for Collect
	written    map[wire.CellID]int // entries by writer

	merkle merkle

	// Scratch buffers, reused by each mutation.
	entries, context []byte
	stale            []byte
	staleName        []byte
	staleHash        uint64
	frame            wire.Record
	limited          wire.Record // see limitClaims
}

// New returns an empty store.
func New(options Options) *Store {
	if options.KeysMax == 0 {
		options.KeysMax = KeysDefault
	}
	if options.MemoryMax == 0 {
		options.MemoryMax = max(defaultBytesPerKey*int(options.KeysMax), defaultMemoryMin)
	}

	s := &Store{
		self: options.Self, hashKey0: options.HashKey0, hashKey1: options.HashKey1, hashMask: ^uint64(0),
		// The store enforces only the hard limit; see Options.KeysMax.
		ownSequence: options.OwnSequence, keysMax: 2 * int(options.KeysMax), horizon: options.Horizon,
		claimLimit: options.ClaimLimit, reserved: options.Reserved,
	}

	s.arena.bytesMax = options.MemoryMax
	s.reset(0)
	return s
}

// reset drops all keys and the stability vector.
func (s *Store) reset(count int) {
	limit := s.arena.bytesMax
	s.arena = arena{}
	s.arena.initialise(limit)
	s.index.initialise(count)
	s.stable = s.stable[:0]
	s.conflicts, s.tombstones, s.emptied, s.refused = 0, 0, 0, false
	s.candidates = LeafSet{}
	s.written = map[wire.CellID]int{}
	s.merkle.reset()
}

// Self returns the cell this store belongs to.
func (s *Store) Self() wire.CellID { return s.self }

// OwnSequence returns the greatest sequence of this cell's own dots that this run has used or knows of.
func (s *Store) OwnSequence() uint64 { return s.ownSequence }

// RaiseOwnSequence marks this cell's sequences up to the given one as used. A lower value has no effect.
func (s *Store) RaiseOwnSequence(sequence uint64) { s.ownSequence = max(s.ownSequence, sequence) }

// Hash returns the hash that indexes name.
func (s *Store) Hash(name []byte) uint64 {
	return siphash.Hash(s.hashKey0, s.hashKey1, name) & s.hashMask
}

// Get finds the register of a key. A register without entries is found too.
func (s *Store) Get(name []byte) (Register, bool) { return s.Lookup(s.Hash(name), name) }

// Lookup is like Get for a caller that knows the hash of the name already.
func (s *Store) Lookup(hash uint64, name []byte) (Register, bool) {
	i, found := s.find(hash, name)
	if !found {
		return Register{}, false
	}
	return s.at(i), true
}

// at returns the register at an occupied index position.
func (s *Store) at(i int) Register { return Register{s.arena.data(s.index.slots[i].reference)} }

// find returns the key's position in the index, or its insertion point. Equal hashes are ordered by name.
func (s *Store) find(hash uint64, name []byte) (position int, found bool) {
	tag := tagOf(hash)
	i := s.index.seek(tag)
	for ; s.index.slots[i].reference != 0 && s.index.slots[i].tag == tag; i++ {
		r := s.at(i)
		other := r.KeyHash()
		if other < hash {
			continue
		}
		if other > hash {
			return i, false
		}
		if order := bytes.Compare(r.Name(), name); order >= 0 {
			return i, order == 0
		}
	}

	return i, false
}

// After returns the register that follows (hash, name) in the order of Walk. With an empty name it is
// the first one whose hash is at least hash.
func (s *Store) After(hash uint64, name []byte) (Register, bool) {
	i, found := s.find(hash, name)
	if found {
		i++
	}

	for ; i < len(s.index.slots); i++ {
		if s.index.slots[i].reference != 0 {
			return s.at(i), true
		}
	}

	return Register{}, false
}

// Walk yields all registers whose name starts with prefix, also those without entries, in the order
// of their key hashes, until yield returns false. The store must not be changed meanwhile.
func (s *Store) Walk(prefix string, yield func(Register) bool) {
	for i := range s.index.slots {
		if s.index.slots[i].reference == 0 {
			continue
		}
		r := s.at(i)
		name := r.Name()
		if len(name) >= len(prefix) && string(name[:len(prefix)]) == prefix && !yield(r) {
			return
		}
	}
}

// Len returns the number of registers, tombstones and registers without entries included.
func (s *Store) Len() int { return s.index.count }

// Written returns the number of entries that a cell has written; see schema.NamesWriter.
func (s *Store) Written(writer wire.CellID) int { return s.written[writer] }

// Tombstones returns the number of registers with only tombstones and the number with no entries. Both await garbage
// collection.
func (s *Store) Tombstones() (deleted, emptied int) { return s.tombstones, s.emptied }

// Conflicts yields the keys in CONFLICT in the order of Walk. It costs nothing when there is none.
func (s *Store) Conflicts(yield func(Register) bool) {
	left := s.conflicts
	for i := 0; left > 0 && i < len(s.index.slots); i++ {
		if s.index.slots[i].reference == 0 {
			continue
		}

		if r := s.at(i); r.Conflicted() {
			left--
			if !yield(r) {
				return
			}
		}
	}
}

// ConflictCount returns how many keys are in CONFLICT.
func (s *Store) ConflictCount() int { return s.conflicts }

// Degraded reports whether the store has rejected a mutation as Full and is not yet 10% below its limits. A degraded
// store is incomplete and must not be acted on.
func (s *Store) Degraded() bool {
	hasKeysFree := s.index.count < s.keysMax-s.keysMax/10
	hasBytesFree := s.arena.usedBytes() < s.arena.bytesMax-s.arena.bytesMax/10
	if s.refused && hasKeysFree && hasBytesFree {
		s.refused = false
	}
	return s.refused
}

// MemoryBytes returns the memory that the store holds.
func (s *Store) MemoryBytes() int {
	return s.arena.bytes + len(s.arena.chunk) + 48*cap(s.arena.pages) + 8*cap(s.index.slots) +
		cap(s.stable) + s.merkle.memoryBytes() + cap(s.entries) + cap(s.context)
}
