package store

import (
	"errors"
	"syscall"
)

// extentsPerHole limits the extents that one task gives back, which keeps a batch short.
const extentsPerHole = 32

// sparseFile is a File that takes disk space only for some ranges. After both methods, the range holds zeros.
type sparseFile interface {
	// Allocate gives a range its disk space, so that no later write to it needs any.
	Allocate(offset, length int64) error
	// Punch gives the disk space of a range back.
	Punch(offset, length int64) error
}

// Punch is like File.Zero, but frees the range if the file can.
func Punch(file File, offset, length int64) error {
	if sparse, ok := file.(sparseFile); ok {
		return sparse.Punch(offset, length)
	}
	return file.Zero(offset, length)
}

// Allocate implements sparseFile.
func (f *tolerantFile) Allocate(offset, length int64) error {
	if sparse, ok := f.File.(sparseFile); ok {
		return f.change(span{offset, length}, func() error { return sparse.Allocate(offset, length) })
	}
	return f.Zero(offset, length)
}

// Punch implements sparseFile.
func (f *tolerantFile) Punch(offset, length int64) error {
	return f.change(span{offset, length}, func() error { return Punch(f.File, offset, length) })
}

// IsFull reports whether an error means that the disk had no room.
func IsFull(err error) bool { return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) }

// allocate also zeroes the range, because an interrupted copy may have left data there that no checkpoint has recorded.
func (f sectorFile) allocate(part span) error {
	if err := f.data.(sparseFile).Allocate(part.offset, part.length); err != nil {
		return err
	}
	return f.expectZeros(part.offset, part.length)
}

func (f sectorFile) punch(part span) error {
	if err := Punch(f.data, part.offset, part.length); err != nil {
		return err
	}
	return Punch(f.checksums, f.base+ChecksumBytes(part.offset), ChecksumBytes(part.length))
}

// Allocated returns the bytes of disk space that the image needs at the applied index.
func (s *Store) Allocated() int64 { return s.extents.allocated * s.extents.size }

// Occupied is like Allocated, but without the changes that have not reached the files.
func (s *Store) Occupied() int64 { return s.occupied }

// allocate prepares for the first write to an extent that holds zeros.
func (s *Store) allocate(extent int64) {
	t := &task{target: &s.image, span: s.extents.spanOf(extent), growth: s.extents.size}
	t.run = func() error { return s.image.allocate(t.span) }
	s.enqueue(t)
}

// Discard makes an extent hold zeros without any disk space, on behalf of the committed entry with the given index. The
// extent keeps an index, so that a copy still finds the change.
func (s *Store) Discard(extent int64, index uint64) {
	s.view.save(extent)
	s.punch(extent)
	s.extents.markEmpty(extent, index)
}

// RepairEmpty is like RepairImage for a whole extent that should hold zeros.
func (s *Store) RepairEmpty(extent int64) {
	s.punch(extent)
	s.extents.markEmpty(extent, 0)
}

func (s *Store) punch(extent int64) {
	t := s.holeBefore(extent)
	if t == nil {
		t = &task{target: &s.image, offset: extent * s.extents.size, isHole: true}
		t.run = func() error { return s.image.punch(t.span) }
		s.enqueue(t)
	}

	s.backlog -= t.cost()
	t.length += s.extents.size
	s.backlog += t.cost()
	if s.extents.has(extent) {
		t.growth -= s.extents.size
	}

	for _, reading := range s.readings {
		reading.note(t)
	}
}

// holeBefore returns the last task in the queue if it is a hole that may still be extended by an extent, or nil.
// Neighbouring extents share a page of checksums, which only a common hole frees.
func (s *Store) holeBefore(extent int64) *task {
	if len(s.queue) == 0 {
		return nil
	}

	t := s.queue[len(s.queue)-1]
	isAdjacent := t.offset+t.length == extent*s.extents.size
	if !t.isHole || t.hasBegun || !isAdjacent || extent%extentsPerHole == 0 {
		return nil
	}
	return t
}
