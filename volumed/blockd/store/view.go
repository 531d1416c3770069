package store

import (
	"errors"
	"fmt"
	"iter"
)

// View is a private, writable copy of the image as it was at one log index. It costs nothing to open: an extent is copied
// to the view's own file only before the image or the view changes it. A view is not durable.
type View struct {
	Size int64 // in bytes

	store *Store
	file  File
	saved map[int64]bool // the extents that file holds
	err   error
}

// OpenView returns a view of the applied state, which must not be a mixture. file is empty. A store has at most one view,
// so this closes the previous one.
func (s *Store) OpenView(file File) *View {
	if s.view != nil {
		s.view.Close()
	}
	s.view = &View{Size: s.State.Size, store: s, file: file, saved: map[int64]bool{}}
	return s.view
}

// Close makes all later calls fail.
func (v *View) Close() { v.fail(errors.New("the view is closed")) }

// Err returns the error that has ended the view, or nil.
func (v *View) Err() error { return v.err }

func (v *View) fail(err error) {
	if v.err == nil {
		v.err = err
		v.store.view = nil
	}
}

// extentsOf returns the numbers of the extents that a range of bytes touches.
func (s *Store) extentsOf(offset, length int64) iter.Seq[int64] {
	return func(yield func(int64) bool) {
		for extent := offset / s.extents.size; extent*s.extents.size < offset+length && yield(extent); extent++ {
		}
	}
}

// save copies an extent that is about to change. A failure, such as a full disk, ends the view and nothing else. v may be
// nil.
func (v *View) save(extent int64) {
	if v == nil || v.err != nil || v.saved[extent] {
		return
	}

	v.saved[extent] = true
	if v.store.extents.get(extent) == 0 {
		return // both files have zeros
	}

	data := make([]byte, v.store.extents.size)
	offset := extent * v.store.extents.size
	err := v.store.files.Image.Read(data, offset)
	if err == nil {
		err = v.file.Write(data, offset)
	}
	if err != nil {
		v.fail(fmt.Errorf("save a changed extent: %w", err))
	}
}

// Read reads from the view.
func (v *View) Read(p []byte, offset int64) error {
	if v.err != nil {
		return v.err
	}

	size := v.store.extents.size
	for extent := range v.store.extentsOf(offset, int64(len(p))) {
		source := v.store.files.Image
		if v.saved[extent] {
			source = v.file
		}

		start := max(offset, extent*size)
		end := min(offset+int64(len(p)), (extent+1)*size)
		if err := source.Read(p[start-offset:end-offset], start); err != nil {
			v.fail(err)
		}
	}

	return v.err
}

// Write changes the view, and not the image.
func (v *View) Write(p []byte, offset int64) error {
	return v.change(offset, int64(len(p)), func() error { return v.file.Write(p, offset) })
}

// Zero is like Write with zeros.
func (v *View) Zero(offset, length int64) error {
	return v.change(offset, length, func() error { return v.file.Zero(offset, length) })
}

func (v *View) change(offset, length int64, write func() error) error {
	for extent := range v.store.extentsOf(offset, length) {
		v.save(extent)
	}

	if v.err == nil {
		if err := write(); err != nil {
			v.fail(err)
		}
	}

	return v.err
}
