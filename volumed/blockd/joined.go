package blockd

import (
	"errors"

	"golang.org/x/sys/unix"
)

// joinedFile presents two files as one store.File, such as those of a device's data and of its history. A single sparse file for
// those would appear to be terabytes long to the tools that back up a host.
type joinedFile struct {
	first, second file
	boundary      int64 // the offset at which the second file starts
}

// each calls do for the parts of a range, with the offsets in their own files.
func (j joinedFile) each(offset, length int64, do func(f file, offset, length int64) error) error {
	inFirst := min(length, max(0, j.boundary-offset))
	if inFirst > 0 {
		if err := do(j.first, offset, inFirst); err != nil {
			return err
		}
	}

	if inFirst == length {
		return nil
	}
	return do(j.second, offset+inFirst-j.boundary, length-inFirst)
}

func (j joinedFile) transfer(p []byte, offset int64, do func(f file, p []byte, offset int64) error) error {
	return j.each(offset, int64(len(p)), func(f file, offset, length int64) error {
		part := p[:length]
		p = p[length:]
		return do(f, part, offset)
	})
}

func (j joinedFile) hint(offset, length int64, do func(f file, offset, length int64)) {
	_ = j.each(offset, length, func(f file, offset, length int64) error {
		do(f, offset, length)
		return nil
	})
}

func (j joinedFile) Read(p []byte, offset int64) error  { return j.transfer(p, offset, file.Read) }
func (j joinedFile) Write(p []byte, offset int64) error { return j.transfer(p, offset, file.Write) }
func (j joinedFile) Zero(offset, length int64) error    { return j.each(offset, length, file.Zero) }
func (j joinedFile) Allocate(offset, length int64) error {
	return j.each(offset, length, file.Allocate)
}
func (j joinedFile) Punch(offset, length int64) error { return j.each(offset, length, file.Punch) }
func (j joinedFile) Evict(offset, length int64)       { j.hint(offset, length, file.Evict) }
func (j joinedFile) Load(offset, length int64)        { j.hint(offset, length, file.Load) }

// Sync skips an unused second file, because even the sync of an empty file flushes the disk.
func (j joinedFile) Sync() error {
	if err := j.first.Sync(); err != nil || j.second.isEmpty() {
		return err
	}
	return j.second.Sync()
}

// SkipHoles returns the first offset, at or after the given one, that may hold other bytes than zeros, or -1.
func (j joinedFile) SkipHoles(offset int64) int64 {
	if offset < j.boundary {
		if next := j.first.skipHoles(offset); next >= 0 && next < j.boundary {
			return next
		}
	}

	next := j.second.skipHoles(max(0, offset-j.boundary))
	if next < 0 {
		return -1
	}
	return j.boundary + next
}

func (f file) skipHoles(offset int64) int64 {
	next, err := f.Seek(offset, unix.SEEK_DATA)
	if errors.Is(err, unix.ENXIO) {
		return -1
	}
	if err != nil {
		return offset // the caller reads the holes too
	}
	return next
}

// isEmpty reports whether the file is known to have the length 0.
func (f file) isEmpty() bool {
	info, err := f.Stat()
	return err == nil && info.Size() == 0
}
