package crdt

import (
	"bytes"
	"encoding/binary"

	"github.com/dchest/siphash"

	"colloid.net/internal/dotdigest"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// A register in memory:
//
//	0   key hash      8
//	8   entries size  4
//	12  entry count   2
//	14  context count 2
//	16  name length   1
//	17  category      1
//	18  name, entries (as in wire.Record), context (16 bytes per actor)
//
// Header fields are little-endian. Entries and context use the wire format, so frames can be built by copying.
const registerHeader = 18

const (
	countMax        = 1<<16 - 1
	registerSizeMax = 48 << 20 // 65,535 entries with values of 512 bytes fit
)

// Register is a view of one register in the store, valid until the store's next mutation.
// The zero Register is no register.
type Register struct{ raw []byte }

// KeyHash returns the hash that indexes the key.
func (r Register) KeyHash() uint64 { return binary.LittleEndian.Uint64(r.raw) }

// Name returns the key's name. Names are unique, but hashes may collide.
func (r Register) Name() []byte {
	return r.raw[registerHeader : registerHeader+int(r.raw[16]) : registerHeader+int(r.raw[16])]
}

// Category returns the conflict policy of the key.
func (r Register) Category() schema.Category { return schema.Category(r.raw[17]) }

// EntryCount returns the number of entries: normally 1, more after concurrent writes, and 0 if all were superseded by
// writes that the store does not hold.
func (r Register) EntryCount() int { return int(binary.LittleEndian.Uint16(r.raw[12:])) }

// ContextCount returns the number of actors in the context.
func (r Register) ContextCount() int { return int(binary.LittleEndian.Uint16(r.raw[14:])) }

func (r Register) entriesSize() int { return int(binary.LittleEndian.Uint32(r.raw[8:])) }

func (r Register) setEntriesSize(size int) { binary.LittleEndian.PutUint32(r.raw[8:], uint32(size)) }

// Entries returns the entries in the form of wire.Record, sorted by actor; use wire.NextEntry.
func (r Register) Entries() []byte {
	start := registerHeader + int(r.raw[16])
	end := start + r.entriesSize()
	return r.raw[start:end:end]
}

// Context returns the context in the form of wire.Record, sorted by actor.
func (r Register) Context() []byte {
	start := registerHeader + int(r.raw[16]) + r.entriesSize()
	end := start + wire.DotSize*r.ContextCount()
	return r.raw[start:end:end]
}

func (r Register) size() int {
	return registerHeader + int(r.raw[16]) + r.entriesSize() + wire.DotSize*r.ContextCount()
}

// Record fills in record with the whole register. It may be too large for one datagram: see Store.Frames.
func (r Register) Record(record *wire.Record) {
	*record = wire.Record{KeyHash: r.KeyHash(), Name: r.Name(), EntryCount: r.EntryCount(),
		Entries: r.Entries(), Context: r.Context()}
}

// Live returns the value if all entries agree on it and it is not a tombstone. Concurrent writes of the same bytes
// keep their dots but read as one value.
func (r Register) Live() (value []byte, ok bool) {
	_, value, rest, ok := wire.NextEntry(r.Entries())
	for ok && len(rest) > 0 {
		var other []byte
		_, other, rest, ok = wire.NextEntry(rest)
		if !bytes.Equal(value, other) {
			return nil, false
		}
	}

	return value, ok && len(value) > 0
}

// Values returns the value of each entry. That of a tombstone is empty. They are valid for as long as the register is.
func (r Register) Values() (values [][]byte) {
	for rest := r.Entries(); len(rest) > 0; {
		var value []byte
		_, value, rest, _ = wire.NextEntry(rest)
		values = append(values, value)
	}
	return values
}

// Latest returns the entry with the highest dot, ordered by sequence and then actor. ok is false if there is none.
func (r Register) Latest() (dot wire.Dot, value []byte, ok bool) {
	for rest := r.Entries(); len(rest) > 0; {
		d, v, after, _ := wire.NextEntry(rest)
		if !ok || dotLess(dot, d) {
			dot, value, ok = d, v, true
		}
		rest = after
	}
	return dot, value, ok
}

// Deleted reports whether there are entries and all of them are tombstones.
func (r Register) Deleted() bool {
	return r.EntryCount() > 0 && r.Absent()
}

// Absent reports whether the register has no entries other than tombstones.
func (r Register) Absent() bool {
	for rest := r.Entries(); len(rest) > 0; {
		var value []byte
		_, value, rest, _ = wire.NextEntry(rest)
		if len(value) > 0 {
			return false
		}
	}
	return true
}

// Conflicted reports whether an operator key has entries that differ, so an operator must decide (SAFE-1, SAFE-2).
func (r Register) Conflicted() bool {
	if r.EntryCount() < 2 || r.Category() != schema.Operator || r.Absent() {
		return false
	}
	_, agree := r.Live()
	return !agree
}

// DotDigest identifies the set of entries, for conditional writes. It is never 0 or 1, which the control API reserves.
func (r Register) DotDigest() uint64 {
	var dots dotdigest.Set
	for rest := r.Entries(); len(rest) > 0; {
		dot := wire.DotAt(rest)
		dots.Add(uint64(dot.Actor), dot.Sequence)
		_, _, rest, _ = wire.NextEntry(rest)
	}
	return dots.Digest()
}

// Fingerprint hashes the entries and context, so that a sender can detect a change between two frames.
func (r Register) Fingerprint() uint64 {
	return siphash.Hash(dotdigest.Key0, dotdigest.Key1, r.raw[registerHeader+len(r.Name()):r.size()])
}

// dotLess orders dots by sequence, then actor.
func dotLess(a, b wire.Dot) bool {
	if a.Sequence != b.Sequence {
		return a.Sequence < b.Sequence
	}
	return a.Actor < b.Actor
}

func putRegister(dst []byte, hash uint64, name []byte, category schema.Category, entries []byte,
	entryCount int, context []byte) {
	binary.LittleEndian.PutUint64(dst, hash)
	binary.LittleEndian.PutUint32(dst[8:], uint32(len(entries)))
	binary.LittleEndian.PutUint16(dst[12:], uint16(entryCount))
	binary.LittleEndian.PutUint16(dst[14:], uint16(len(context)/wire.DotSize))
	dst[16], dst[17] = byte(len(name)), byte(category)
	rest := dst[registerHeader:]
	rest = rest[copy(rest, name):]
	rest = rest[copy(rest, entries):]
	copy(rest, context)
}

// NewRegister returns a register that belongs to no store, with a copy of entries and no context.
func NewRegister(hash uint64, name, entries []byte) Register {
	count := 0
	for rest := entries; len(rest) > 0; count++ {
		_, _, rest, _ = wire.NextEntry(rest)
	}
	raw := make([]byte, registerHeader+len(name)+len(entries))
	putRegister(raw, hash, name, schema.CategoryOf(name), entries, count, nil)
	return Register{raw}
}
