package store

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash"
	"slices"
)

// Reading is a verified read from the image or from a view. Its slow part, Run, needs no lock.
type Reading struct {
	Data   []byte
	Offset int64
	// Bad holds the offsets of the sectors that have failed verification, in ascending order. Their data must not be used.
	// A power cut also leaves such sectors, until the log has been replayed.
	Bad []int64
	// Corrupt counts the bad sectors that were intact when they were written to this disk.
	Corrupt int64

	store    *Store
	view     *View  // nil for a read from the image
	applied  uint64 // the applied index when the parts were located
	parts    []readingPart
	verified bool // Run has read all parts and found no bad sector
}

type readingPart struct {
	span
	extent int64
	source *sectorFile // nil if the extent holds zeros
}

// BeginRead prepares to fill p with whole sectors of the image. The caller may call Run, and must call Finish.
func (s *Store) BeginRead(p []byte, offset int64) *Reading {
	r := &Reading{Data: p, Offset: offset, store: s}
	r.locate()
	return r
}

// BeginReadExtent is like BeginRead for the part of an extent that lies within the device.
func (s *Store) BeginReadExtent(extent int64) *Reading {
	offset := extent * s.extents.size
	length := max(0, min(s.extents.size, s.State.Size-offset))
	return s.BeginRead(make([]byte, length), offset)
}

func (r *Reading) locate() {
	r.applied = r.store.State.Index
	r.parts = r.parts[:0]
	for extent, part := range r.store.extents.split(r.Offset, int64(len(r.Data))) {
		r.parts = append(r.parts, readingPart{part, extent, r.sourceOf(extent)})
	}
}

func (r *Reading) sourceOf(extent int64) *sectorFile {
	switch {
	case r.view != nil && r.view.saved[extent]:
		return &r.view.file
	case r.store.extents.get(extent) == 0:
		return nil
	}
	return &r.store.image
}

// Evict makes Run read the disk instead of a cache. It may run concurrently with the store's methods.
func (r *Reading) Evict() { r.store.image.evict(r.Offset, int64(len(r.Data))) }

// Run reads from the disk. It may run concurrently with the store's methods.
func (r *Reading) Run() {
	err := r.fill()
	r.verified = err == nil && len(r.Bad) == 0
}

func (r *Reading) fill() error {
	if !IsAligned(r.Offset, int64(len(r.Data))) {
		return errUnaligned
	}

	r.Bad = nil
	r.Corrupt = 0
	for _, part := range r.parts {
		p := part.in(r.Data, r.Offset)
		if part.source == nil {
			clear(p)
			continue
		}

		bad, corrupt, err := part.source.read(p, part.offset)
		if err != nil {
			return fmt.Errorf("%w: read image: %w", ErrDamaged, err)
		}
		r.Bad = append(r.Bad, bad...)
		r.Corrupt += corrupt
	}

	return nil
}

// Finish makes the fields describe the present contents. If a write may have overlapped Run, it reads again, which then
// finds the data in the page cache.
func (r *Reading) Finish() error {
	if r.verified && !slices.ContainsFunc(r.parts, r.isOutdated) {
		return nil
	}

	r.locate()
	return r.fill()
}

func (r *Reading) isOutdated(part readingPart) bool {
	return r.store.extents.get(part.extent) > r.applied || r.sourceOf(part.extent) != part.source
}

// WriteImage writes whole sectors to the image on behalf of the committed entry with the given index. The sectors at the
// offsets in missing are stored as bad.
func (s *Store) WriteImage(p []byte, offset int64, index uint64, missing ...int64) error {
	for extent := range s.extents.split(offset, int64(len(p))) {
		s.view.save(extent)
		if s.extents.get(extent) == 0 { // its other sectors have no checksums yet
			if err := s.image.expectZeros(extent*s.extents.size, s.extents.size); err != nil {
				return fmt.Errorf("write checksums: %w", err)
			}
		}
		s.extents.mark(extent, index)
	}

	if err := s.image.write(p, offset, missing); err != nil {
		return fmt.Errorf("write image: %w", err)
	}
	return nil
}

// ZeroImage is like WriteImage with zeros. It skips extents that were never written, so that trimming a mostly empty
// file system adds nothing to a later copy.
func (s *Store) ZeroImage(offset, length int64, index uint64) error {
	for extent, part := range s.extents.split(offset, length) {
		if s.extents.get(extent) == 0 {
			continue
		}

		s.view.save(extent)
		s.extents.mark(extent, index)
		if err := s.image.zero(part.offset, part.length); err != nil {
			return fmt.Errorf("write image: %w", err)
		}
	}

	return nil
}

// RepairImage replaces bad sectors with the data that they should hold at the applied index. That is no change to the
// device, so a view profits from it too.
func (s *Store) RepairImage(p []byte, offset int64) error {
	if err := s.image.write(p, offset, nil); err != nil {
		return fmt.Errorf("repair image: %w", err)
	}
	return nil
}

// HashChecksums adds the stored checksums of a range to a hash. On an intact replica, the result depends only on the
// bytes in the range. complete is false if a sector has no checksum.
func (s *Store) HashChecksums(h hash.Hash, offset, length int64) (complete bool, err error) {
	complete = true
	for extent, part := range s.extents.split(offset, length) {
		if s.extents.get(extent) == 0 {
			continue
		}

		sums, err := s.image.readChecksums(part.offset, part.length)
		if err != nil {
			return false, fmt.Errorf("%w: read checksums: %w", ErrDamaged, err)
		}
		for sum := range slices.Chunk(sums, checksumSize) {
			complete = complete && binary.LittleEndian.Uint32(sum) > checksumMissing
		}

		// Another replica may never have written an extent that was zeroed here.
		if !bytes.Equal(sums, checksumsOfZeros(part.length)) {
			h.Write(binary.LittleEndian.AppendUint64(nil, uint64(part.offset)))
			h.Write(sums)
		}
	}

	return complete, nil
}
