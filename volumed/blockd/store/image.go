package store

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"maps"
	"slices"
)

// ErrMoved means that a read from a view must begin again, because an extent was on its way to the view's own file.
var ErrMoved = errors.New("the data was being moved")

var errNotRun = errors.New("the read has not run")

// Reading is a verified read from the image or from a view. Its slow part, Run, needs no lock.
type Reading struct {
	Data   []byte
	Offset int64
	// Bad holds the offsets of the sectors that have failed verification, in ascending order. Their data must not be used.
	// A power cut also leaves such sectors, until the log has been replayed.
	Bad []int64
	// Checksums holds the stored checksums of those sectors, by offset.
	Checksums map[int64]uint32
	// Corrupt counts the bad sectors that were intact when they were written to this disk.
	Corrupt int64

	store   *Store
	view    *View // nil for a read from the image
	parts   []readingPart
	changes []*task // those to its range that Run may have missed, or seen in part
	err     error
}

type readingPart struct {
	span
	extent int64
	source *sectorFile // nil if the extent holds zeros
}

// BeginRead prepares to fill p with whole sectors of the image. The caller calls Run, and must then call Finish.
func (s *Store) BeginRead(p []byte, offset int64) *Reading { return s.beginRead(p, offset, nil) }

// BeginReadExtent is like BeginRead for the part of an extent that lies within the device.
func (s *Store) BeginReadExtent(extent int64) *Reading {
	offset := extent * s.extents.size
	length := max(0, min(s.extents.size, s.State.End()-offset))
	return s.BeginRead(make([]byte, length), offset)
}

// Prefetch starts to bring a range of the image into the cache. It may run concurrently with the store's methods.
func (s *Store) Prefetch(offset, length int64) {
	s.image.loadChecksums(span{offset, length})
	if file, ok := s.image.data.(cachedFile); ok {
		file.Load(offset, length)
	}
}

func (s *Store) beginRead(p []byte, offset int64, view *View) *Reading {
	r := &Reading{Data: p, Offset: offset, store: s, view: view, err: errNotRun}
	for extent, part := range s.extents.split(offset, int64(len(p))) {
		r.parts = append(r.parts, readingPart{part, extent, r.sourceOf(extent)})
	}
	for _, t := range s.queue {
		r.note(t)
	}

	s.readings = append(s.readings, r)
	return r
}

func (r *Reading) note(t *task) {
	if t.intersect(span{r.Offset, int64(len(r.Data))}).length > 0 {
		r.changes = append(r.changes, t)
	}
}

func (r *Reading) sourceOf(extent int64) *sectorFile {
	switch {
	case r.view != nil && r.view.saved[extent]:
		return &r.view.file
	case !r.store.extents.has(extent) || r.view.hides(extent):
		return nil
	}
	return &r.store.image
}

// Evict makes Run read the disk instead of a cache. It may run concurrently with the store's methods.
func (r *Reading) Evict() { r.store.image.evict(r.Offset, int64(len(r.Data))) }

// Run reads from the disk. It may run concurrently with the store's methods.
func (r *Reading) Run() { r.err = r.fill() }

func (r *Reading) fill() error {
	if !IsAligned(r.Offset, int64(len(r.Data))) {
		return errUnaligned
	}

	r.Checksums = map[int64]uint32{}
	for _, part := range r.parts {
		p := part.in(r.Data, r.Offset)
		if part.source == nil {
			clear(p)
			continue
		}

		if err := part.source.read(p, part.offset, r.Checksums); err != nil {
			return fmt.Errorf("read image: %w", err)
		}
	}

	return nil
}

// Finish makes the fields describe the present contents. It does no I/O.
func (r *Reading) Finish() error {
	s := r.store
	s.readings = slices.DeleteFunc(s.readings, func(other *Reading) bool { return other == r })
	if r.err != nil {
		return r.err
	}

	for _, part := range r.parts {
		if err := r.update(part); err != nil {
			return err
		}
	}

	for sector, stored := range r.Checksums {
		r.Bad = append(r.Bad, sector)
		if stored != checksumMissing {
			r.Corrupt++
		}
	}

	slices.Sort(r.Bad)
	return nil
}

// update lays the changes over one part.
func (r *Reading) update(part readingPart) error {
	source := r.sourceOf(part.extent)
	if source == nil { // the extent may have been discarded during the read
		clear(part.in(r.Data, r.Offset))
		maps.DeleteFunc(r.Checksums, func(sector int64, _ uint32) bool { return part.contains(sector) })
		return nil
	}

	for _, t := range r.changes {
		common := t.intersect(part.span)
		switch {
		case t.target != source || common.length == 0:
			continue
		case t.isCopy:
			return ErrMoved
		case t.data == nil:
			clear(common.in(r.Data, r.Offset))
		default:
			copy(common.in(r.Data, r.Offset), common.in(t.data, t.offset))
		}

		maps.DeleteFunc(r.Checksums, func(sector int64, _ uint32) bool { return common.contains(sector) })
		for _, sector := range t.missing {
			if common.contains(sector) && IsAligned(sector, 0) {
				r.Checksums[sector] = checksumMissing
			}
		}
	}

	return nil
}

// WriteImage writes whole sectors to the image on behalf of the committed entry with the given index. The sectors at the
// offsets in missing are stored as bad. The caller must not modify p afterwards.
func (s *Store) WriteImage(p []byte, offset int64, index uint64, missing ...int64) error {
	if !IsAligned(offset, int64(len(p))) {
		return errUnaligned
	}

	for extent := range s.extents.split(offset, int64(len(p))) {
		s.view.save(extent)
		if !s.extents.has(extent) {
			s.allocate(extent)
		}
		s.extents.mark(extent, index)
	}

	s.enqueue(writeTask(&s.image, p, offset, missing))
	return nil
}

// ZeroImage is like WriteImage with zeros. It discards the extents that it covers whole. It skips those that are not
// allocated, so that trimming a mostly empty file system adds nothing to a later copy.
func (s *Store) ZeroImage(offset, length int64, index uint64) error {
	if !IsAligned(offset, length) {
		return errUnaligned
	}

	for extent, part := range s.extents.splitAllocated(offset, length) {
		if part.length == s.extents.size {
			s.Discard(extent, index)
			continue
		}

		s.view.save(extent)
		s.extents.mark(extent, index)
		s.enqueue(zeroTask(&s.image, part))
	}

	return nil
}

// RepairImage replaces whole bad sectors with the data that they should hold at the applied index. That is no change to
// the device, so a view profits from it too.
func (s *Store) RepairImage(sectors []byte, offset int64) {
	s.enqueue(writeTask(&s.image, slices.Clone(sectors), offset, nil))
	s.Expedite()
}

// HashChecksums adds the checksums that a range has at the applied index to a hash, which belongs to the queue until
// FinishBatch calls done. On an intact replica, the result depends only on the bytes in the range. complete is false if a
// sector has no checksum.
func (s *Store) HashChecksums(h hash.Hash, offset, length int64, done func(complete bool)) {
	var written []span
	for _, part := range s.extents.splitAllocated(offset, length) {
		written = append(written, part)
	}

	var complete bool
	run := func() (err error) {
		complete, err = s.image.hashChecksums(h, written)
		return err
	}
	s.enqueue(&task{run: run, done: func() { done(complete) }})
}

func (f sectorFile) hashChecksums(h hash.Hash, parts []span) (complete bool, err error) {
	complete = true
	for _, part := range parts {
		sums, err := f.readChecksums(part.offset, part.length)
		if err != nil {
			return false, fmt.Errorf("read checksums: %w", err)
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
