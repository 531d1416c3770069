package store

import (
	"errors"
	"maps"
	"slices"
)

// View is a private, writable copy of the image as it was at one log index. It costs nothing to open: an extent is copied
// to the view's own file only before the image or the view changes it. A view is not durable.
type View struct {
	Size int64 // in bytes

	store *Store
	file  sectorFile
	saved map[int64]bool // the extents that file holds
	err   error

	isUsed func(extent int64) bool // see Mask; may be nil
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

// Mask makes a new view show zeros in the extents that are not used, although the image keeps old data there for an undo log.
func (v *View) Mask(isUsed func(extent int64) bool) { v.isUsed = isUsed }

// hides reports whether Mask applies to an extent. v may be nil.
func (v *View) hides(extent int64) bool { return v != nil && v.isUsed != nil && !v.isUsed(extent) }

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
	whole := v.store.extents.spanOf(extent)
	if !v.store.extents.has(extent) || v.hides(extent) {
		v.enqueue(initializeTask(&v.file, whole))
		return
	}

	v.enqueue(&task{target: &v.file, span: whole, isCopy: true, run: func() error { return v.copyFromImage(whole) }})
}

func (v *View) enqueue(t *task) {
	t.view = v
	v.store.enqueue(t)
}

// shares reports whether the view is open, and takes an extent from the image. v may be nil.
func (v *View) shares(extent int64) bool {
	isOpen := v != nil && v.err == nil
	return isOpen && !v.saved[extent] && extent*v.store.extents.size < v.Size
}

// Shares reports whether the view takes the sector at an offset from the image, so that a repair of the image helps it.
func (v *View) Shares(offset int64) bool { return v.shares(offset / v.store.extents.size) }

func (v *View) copyFromImage(extent span) error {
	data := make([]byte, extent.length)
	bad := map[int64]uint32{}
	if err := v.store.image.read(data, extent.offset, bad); err != nil {
		return err
	}
	return v.file.write(data, extent.offset, slices.Collect(maps.Keys(bad)))
}

// BeginRead is like Store.BeginRead. The result is valid only if Err still returns nil after Finish, which may return
// ErrMoved.
func (v *View) BeginRead(p []byte, offset int64) *Reading { return v.store.beginRead(p, offset, v) }

// Write changes whole sectors of the view, and not the image.
func (v *View) Write(p []byte, offset int64) error {
	return v.change(writeTask(&v.file, slices.Clone(p), offset, nil))
}

// Zero is like Write with zeros.
func (v *View) Zero(offset, length int64) error {
	for _, part := range v.store.extents.split(offset, length) {
		if err := v.change(zeroTask(&v.file, part)); err != nil {
			return err
		}
	}
	return v.err
}

func (v *View) change(t *task) error {
	if !IsAligned(t.offset, t.length) {
		v.Fail(errUnaligned)
	}
	if v.err != nil {
		return v.err
	}

	for extent := range v.store.extents.split(t.offset, t.length) {
		v.save(extent)
	}

	v.enqueue(t)
	return nil
}
