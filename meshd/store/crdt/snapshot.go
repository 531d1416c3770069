package crdt

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"

	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// A snapshot holds all registers and the stability vector:
//
//	offset  size
//	0       8     magic "colloids"
//	8       2     version
//	10      8     cell ID
//	18      4     number of actors in the stability vector
//	22      4     number of registers
//	26      8     total length
//	34            stability vector
//	              per register: name length 1, entry count 2, context count 2, entries size 4, name, entries, context
//	        4     CRC-32C of all preceding bytes
//
// Integers are big-endian. Key hashes are not stored because the hash key may change.
//
// A cell treats a snapshot that it cannot load as lost. A new version therefore also needs a new version of the file
// around it (see package storage), which makes an older meshd refuse to start.
const (
	snapshotVersion      = 1
	snapshotHead         = 34
	snapshotRegisterHead = 9
	snapshotTail         = 4
)

// Offsets in the head of a snapshot.
const (
	offsetVersion       = 8
	offsetActorCount    = 18
	offsetRegisterCount = 22
	offsetTotalLength   = 26
)

var (
	snapshotMagic = [8]byte{'c', 'o', 'l', 'l', 'o', 'i', 'd', 's'}
	castagnoli    = crc32.MakeTable(crc32.Castagnoli)
)

// Errors of LoadSnapshot.
var (
	// ErrSnapshotDamaged means that the file is corrupt, truncated or not a snapshot. The caller should load an older
	// one.
	ErrSnapshotDamaged = errors.New("crdt: snapshot is corrupt; use an older one")
	// ErrSnapshotVersion means that the snapshot was written by a newer release.
	ErrSnapshotVersion = errors.New("crdt: snapshot has a newer format, install the newer version again")
	// ErrSnapshotFull means that the snapshot exceeds the store's limits.
	ErrSnapshotFull = errors.New("crdt: snapshot exceeds the limits of the store, raise the key limit")
)

// AppendSnapshot appends the whole state in the order of the key hashes.
func (s *Store) AppendSnapshot(dst []byte) []byte {
	start := len(dst)
	dst = slices.Grow(dst, s.snapshotSize())
	dst = append(dst, snapshotMagic[:]...)
	dst = binary.BigEndian.AppendUint16(dst, snapshotVersion)
	dst = binary.BigEndian.AppendUint64(dst, uint64(s.self))
	dst = binary.BigEndian.AppendUint32(dst, uint32(len(s.stable)/wire.DotSize))
	dst = binary.BigEndian.AppendUint32(dst, uint32(s.index.count))
	dst = append(dst, make([]byte, 8)...) // the total length, filled in below

	dst = append(dst, s.stable...)
	for i := range s.index.slots {
		if s.index.slots[i].reference == 0 {
			continue
		}

		r := s.at(i)
		dst = append(dst, byte(len(r.Name())))
		dst = binary.BigEndian.AppendUint16(dst, uint16(r.EntryCount()))
		dst = binary.BigEndian.AppendUint16(dst, uint16(r.ContextCount()))
		dst = binary.BigEndian.AppendUint32(dst, uint32(r.entriesSize()))
		dst = append(dst, r.raw[registerHeader:r.size()]...) // name, entries and context
	}

	binary.BigEndian.PutUint64(dst[start+offsetTotalLength:], uint64(len(dst)-start+snapshotTail))
	return binary.BigEndian.AppendUint32(dst, crc32.Checksum(dst[start:], castagnoli))
}

// snapshotSize returns the size of a snapshot. An extra pass is cheaper than growing the buffer repeatedly.
func (s *Store) snapshotSize() int {
	size := snapshotHead + len(s.stable) + snapshotTail
	for i := range s.index.slots {
		if s.index.slots[i].reference != 0 {
			size += snapshotRegisterHead + s.at(i).size() - registerHeader
		}
	}
	return size
}

// LoadSnapshot replaces the store's contents with a snapshot. After an error the store is empty. No View may be held.
func (s *Store) LoadSnapshot(data []byte) error {
	s.reset(0)
	err := s.load(data)
	if err != nil {
		s.reset(0)
	}
	return err
}

// load fills an empty store from a snapshot. After an error the store may hold a part of it.
func (s *Store) load(data []byte) error {
	if len(data) < snapshotHead+snapshotTail || [8]byte(data[:8]) != snapshotMagic {
		return ErrSnapshotDamaged
	}
	if version := binary.BigEndian.Uint16(data[offsetVersion:]); version > snapshotVersion {
		return fmt.Errorf("%w (format %d, this version supports %d)", ErrSnapshotVersion, version, snapshotVersion)
	}

	body := data[:len(data)-snapshotTail]
	isWhole := binary.BigEndian.Uint64(data[offsetTotalLength:]) == uint64(len(data))
	hasVersion := binary.BigEndian.Uint16(data[offsetVersion:]) != 0
	if !isWhole || !hasVersion || crc32.Checksum(body, castagnoli) != binary.BigEndian.Uint32(data[len(body):]) {
		return ErrSnapshotDamaged
	}

	actors := binary.BigEndian.Uint32(data[offsetActorCount:])
	registers := binary.BigEndian.Uint32(data[offsetRegisterCount:])
	rest := body[snapshotHead:]
	if uint64(actors)*wire.DotSize > uint64(len(rest)) || actors > StableActorsMax ||
		wire.CheckVector(rest[:actors*wire.DotSize]) != nil {
		return ErrSnapshotDamaged
	}

	vector := rest[:actors*wire.DotSize]
	rest = rest[len(vector):]

	// Check the count against the file size before allocating.
	const smallestRegister = snapshotRegisterHead + 1 + wire.DotSize // a name of one byte, and one dot
	if uint64(registers)*smallestRegister > uint64(len(rest)) {
		return ErrSnapshotDamaged
	}

	// Some records may have been stored beyond the limits, so the limits are checked at the end, without them.
	keysMax, bytesMax := s.setLimits(unlimited, unlimited)
	defer s.setLimits(keysMax, bytesMax)

	s.index.initialise(int(registers))
	for range registers {
		var err error
		rest, err = s.loadRegister(rest)
		if err != nil {
			return err
		}
	}

	exempt := 0
	for _, prefix := range []string{schema.PrefixMember, schema.PrefixDisabled} {
		s.Walk(prefix, func(Register) bool { exempt++; return true })
	}

	// Memory is counted in pages, and each exempt record may have needed a new one.
	if s.Len()-exempt > keysMax || s.arena.bytes-exempt*pageSize > bytesMax {
		return ErrSnapshotFull
	}
	if len(rest) != 0 {
		return ErrSnapshotDamaged
	}

	// Load the stability vector last, or the snapshot's own entries would look stale.
	s.stable = append(s.stable[:0], vector...)
	return nil
}

// loadRegister adds the first register in raw to the store, and returns the bytes that follow it.
func (s *Store) loadRegister(raw []byte) ([]byte, error) {
	if len(raw) < snapshotRegisterHead {
		return nil, ErrSnapshotDamaged
	}

	nameSize := int(raw[0])
	entryCount := int(binary.BigEndian.Uint16(raw[1:]))
	contextSize := wire.DotSize * int(binary.BigEndian.Uint16(raw[3:]))
	entriesSize := int(binary.BigEndian.Uint32(raw[5:]))

	raw = raw[snapshotRegisterHead:]
	if nameSize+entriesSize+contextSize > len(raw) {
		return nil, ErrSnapshotDamaged
	}

	name := raw[:nameSize]
	record := wire.Record{KeyHash: s.Hash(name), Name: name, EntryCount: entryCount,
		Entries: raw[nameSize : nameSize+entriesSize],
		Context: raw[nameSize+entriesSize : nameSize+entriesSize+contextSize]}
	before := s.index.count

	outcome := s.Merge(&record)
	switch {
	case outcome.Full:
		return nil, ErrSnapshotFull
	case outcome.Rejected || s.index.count != before+1:
		return nil, ErrSnapshotDamaged // malformed record or duplicate key
	}

	return raw[nameSize+entriesSize+contextSize:], nil
}
