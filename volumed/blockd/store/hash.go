package store

import (
	"bytes"
	"encoding/binary"
	"hash"
)

// evicter is a File that has a cache.
type evicter interface {
	// Evict makes the next read of a range come from the disk, as far as the range has been written back.
	Evict(offset, length int64)
}

// HashImage adds a range of the image to a hash. The result depends only on the bytes in the range.
func (s *Store) HashImage(h hash.Hash, offset, length int64) error {
	size := s.extents.size
	buffer := make([]byte, size)
	for extent := range s.extentsOf(offset, length) {
		if s.extents.get(extent) == 0 {
			continue
		}

		start := max(offset, extent*size)
		data := buffer[:min(offset+length, (extent+1)*size)-start]
		if file, ok := s.files.Image.(evicter); ok {
			file.Evict(start, int64(len(data)))
		}
		if err := s.ReadImage(data, start); err != nil {
			return err
		}

		// Another replica may never have written an extent that was zeroed here.
		if !IsZero(data) {
			h.Write(binary.LittleEndian.AppendUint64(nil, uint64(start)))
			h.Write(data)
		}
	}

	return nil
}

// IsZero reports whether p has only zeros.
func IsZero(p []byte) bool { return bytes.Count(p, []byte{0}) == len(p) }
