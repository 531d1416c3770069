package undo

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"hash/crc32"
	"slices"
)

// The history comes from earlier owners, and after a rescue it can be a mixture of several instants. The decoders therefore check
// everything that the rest of the package relies on.

var errMalformed = errors.New("the history is malformed")

// epochMax keeps an epoch from wrapping around.
const epochMax = 1 << 62

// root describes the history. It is stored as a CRC-32C and a length, both 32 bits and little-endian, and then that much JSON.
type root struct {
	// Epoch increases with each snapshot and each Open. No record has a higher one.
	Epoch uint64
	// Rescue is the last Config.Rescue that has been dealt with.
	Rescue    uint64  `json:",omitzero"`
	Snapshots []entry `json:",omitempty"` // oldest first
	Intent    Intent  `json:",omitzero"`
	Loss      Loss    `json:",omitzero"`
	Baseline  int64   `json:",omitzero"`
	Lineage   Lineage `json:",omitzero"`

	Owed *Snapshot `json:",omitzero"` // see State
}

// entry is a snapshot in the root.
type entry struct {
	Snapshot
	Epoch  uint64 // the one that the snapshot began
	Slot   int    // holds its copy of the used bitmap
	Waived int64  `json:",omitzero"` // see Log.Waive

	// used is that copy, which never changes. If a part of it could not be read, isDamaged is set and all extents of that part
	// count as used. Neither is stored, so the snapshot is intact for a later Log if the part is repaired.
	used      bitmap
	isDamaged bool
}

// describe returns the snapshot as callers see it.
func (e entry) describe() Snapshot {
	s := e.Snapshot
	s.IsUntrusted = s.IsUntrusted || e.isDamaged
	return s
}

const rootPrefixSize = 8

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func (r *root) clone() root {
	clone := *r
	clone.Snapshots = slices.Clone(r.Snapshots)
	return clone
}

// position returns the place of a snapshot in the list, or -1.
func (r *root) position(id uint64) int {
	return slices.IndexFunc(r.Snapshots, func(e entry) bool { return e.ID == id })
}

// encode returns whole sectors.
func (r *root) encode() []byte {
	text, _ := json.Marshal(r) // cannot fail for numbers and strings
	raw := make([]byte, divideUp(int64(rootPrefixSize+len(text)), sectorSize)*sectorSize)
	binary.LittleEndian.PutUint32(raw, crc32.Checksum(text, castagnoli))
	binary.LittleEndian.PutUint32(raw[4:], uint32(len(text)))
	copy(raw[rootPrefixSize:], text)
	return raw
}

// decodeRoot ignores whatever follows the root in raw.
func decodeRoot(raw []byte, layout Layout) (root, error) {
	if len(raw) < rootPrefixSize {
		return root{}, errMalformed
	}

	text := raw[rootPrefixSize:]
	length := int64(binary.LittleEndian.Uint32(raw[4:]))
	if length > int64(len(text)) || binary.LittleEndian.Uint32(raw) != crc32.Checksum(text[:length], castagnoli) {
		return root{}, errMalformed
	}

	var r root
	if json.Unmarshal(text[:length], &r) != nil || !r.isValid(layout) {
		return root{}, errMalformed
	}
	return r, nil
}

func (r *root) isValid(layout Layout) bool {
	var previous uint64
	isTaken := make([]bool, layout.SnapshotsMax)
	for i, e := range r.Snapshots {
		hasOwnSlot := e.Slot >= 0 && e.Slot < layout.SnapshotsMax && !isTaken[e.Slot]
		if !hasOwnSlot || r.position(e.ID) != i || e.Epoch <= previous {
			return false
		}
		if e.validate() != nil || !(Range{0, e.Size}).fits(layout.HistoryStart) {
			return false
		}

		isTaken[e.Slot] = true
		previous = e.Epoch
	}

	hasTarget := r.Intent.Target == 0 || r.position(r.Intent.Target) >= 0
	return hasTarget && r.Epoch >= max(1, previous) && r.Epoch < epochMax
}

// header lists the records of a pack. It is stored in one sector, little-endian: the epoch in 64 bits, the number of records in
// 32 bits, and then 32 bits for each record. The header of a free pack is all zeros.
type header struct {
	epoch   uint64
	records []record
}

// record says that a pack has the content that a block had when the pack's epoch began.
type record struct {
	block  int64
	isLost bool // the content could not be read
}

const (
	headerPrefixSize = 12
	lostBit          = 1 << 31
)

func (h header) encode() []byte {
	raw := make([]byte, sectorSize)
	binary.LittleEndian.PutUint64(raw, h.epoch)
	binary.LittleEndian.PutUint32(raw[8:], uint32(len(h.records)))

	for i, r := range h.records {
		word := uint32(r.block)
		if r.isLost {
			word |= lostBit
		}
		binary.LittleEndian.PutUint32(raw[headerPrefixSize+4*i:], word)
	}
	return raw
}

func decodeHeader(raw []byte, layout Layout) (header, error) {
	if len(raw) != sectorSize {
		return header{}, errMalformed
	}

	h := header{epoch: binary.LittleEndian.Uint64(raw)}
	count := int64(binary.LittleEndian.Uint32(raw[8:]))
	if count > layout.blocksPerExtent() || h.epoch >= epochMax || (count == 0) != (h.epoch == 0) {
		return header{}, errMalformed
	}

	h.records = slices.Grow(h.records, int(count))
	for i := range count {
		word := binary.LittleEndian.Uint32(raw[headerPrefixSize+4*i:])
		r := record{block: int64(word &^ lostBit), isLost: word&lostBit != 0}
		if !layout.block(r.block).fits(layout.HistoryStart) {
			return header{}, errMalformed
		}
		h.records = append(h.records, r)
	}
	return h, nil
}
