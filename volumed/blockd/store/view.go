package store

import (
	"errors"
	"fmt"
)

// View is a private, writable copy of the image as it was at one log index. It costs nothing to open: an extent is copied
// to the view's own file only before the image or the view changes it. A view is not durable.
type View struct {
	Size int64 // in bytes

	store *Store
	file  sectorFile
	saved map[int64]bool // the extents that file holds
	err   error
}

// OpenView returns a view of the applied state, which must not be a mixture. file is empty. A store has at most one view,
// so this closes the previous one.
func (s *Store) OpenView(file File) *View {
	if s.view != nil {
		s.view.Close()
	}

	s.view = &View{Size: s.State.Size, store: s, saved: map[int64]bool{}}
	s.view.file = sectorFile{data: file, checksums: file, base: s.State.Size + s.extents.size}
	return s.view
}

// Close makes all later calls fail.
func (v *View) Close() { v.Fail(errors.New("the view is closed")) }

// Err returns the error that has ended the view, or nil.
func (v *View) Err() error { return v.err }

// Fail ends the view, unless it has already ended or err is nil.
func (v *View) Fail(err error) {
	if v.err == nil && err != nil {
		v.err = err
		v.store.view = nil
	}
}

// save copies an extent that is about to change. A failure, such as a full disk, ends the view and nothing else. v may be
// nil.
func (v *View) save(extent int64) {
	if !v.shares(extent) {
		return
	}

	v.saved[extent] = true
	if err := v.copyExtent(extent); err != nil {
		v.Fail(fmt.Errorf("save a changed extent: %w", err))
	}
}

// shares reports whether the view is open, and takes an extent from the image. v may be nil.
func (v *View) shares(extent int64) bool {
	isOpen := v != nil && v.err == nil
	return isOpen && !v.saved[extent] && extent*v.store.extents.size < v.Size
}

// Shares reports whether the view takes the sector at an offset from the image, so that a repair of the image helps it.
func (v *View) Shares(offset int64) bool { return v.shares(offset / v.store.extents.size) }

func (v *View) copyExtent(extent int64) error {
	size := v.store.extents.size
	if v.store.extents.get(extent) == 0 {
		return v.file.expectZeros(extent*size, size)
	}

	reading := v.store.BeginReadExtent(extent)
	if err := reading.Finish(); err != nil {
		return err
	}
	return v.file.write(reading.Data, reading.Offset, reading.Bad)
}

// Prefetch returns the reads that a write to a range will cause, because a view needs the old data. Running them first
// keeps the write from waiting for the disk.
func (s *Store) Prefetch(offset, length int64) (readings []*Reading) {
	for extent := range s.extents.split(offset, length) {
		if s.view.shares(extent) && s.extents.get(extent) != 0 {
			readings = append(readings, s.BeginReadExtent(extent))
		}
	}
	return readings
}

// BeginRead is like Store.BeginRead. The result is valid only if Err still returns nil after Finish.
func (v *View) BeginRead(p []byte, offset int64) *Reading {
	r := &Reading{Data: p, Offset: offset, store: v.store, view: v}
	r.locate()
	return r
}

// Write changes whole sectors of the view, and not the image.
func (v *View) Write(p []byte, offset int64) error {
	return v.change(offset, int64(len(p)), func(part span) error { return v.file.write(part.in(p, offset), part.offset, nil) })
}

// Zero is like Write with zeros.
func (v *View) Zero(offset, length int64) error {
	return v.change(offset, length, func(part span) error { return v.file.zero(part.offset, part.length) })
}

func (v *View) change(offset, length int64, write func(span) error) error {
	for extent, part := range v.store.extents.split(offset, length) {
		v.save(extent)
		if v.err == nil {
			v.Fail(write(part))
		}
	}

	return v.err
}
