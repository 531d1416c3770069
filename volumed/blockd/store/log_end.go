package store

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
)

// A log whose last records are destroyed looks like one that a power cut has torn. Replaying it would put old data over a newer
// image. Other replicas know how far the log went, but a lone replica needs a record outside the log.

func (s *Store) encodeEnd(position int64) []byte {
	mark := binary.LittleEndian.AppendUint64(nil, uint64(position))
	return binary.LittleEndian.AppendUint32(mark, crc32.Update(s.log.seed, castagnoli, mark))
}

// markEnd records that the log is durable up to a position. The mark needs no sync, and its write may fail, because an older mark
// is still true.
func (s *Store) markEnd(position int64) {
	if s.files.LogEnd != nil {
		_ = s.files.LogEnd.Write(s.encodeEnd(position), 0)
	}
}

// endsEarly reports whether the log has been read up to a point before its mark. A fork changes the seed, which voids the mark.
func (s *Store) endsEarly() bool {
	mark := s.encodeEnd(0)
	if s.files.LogEnd == nil || s.files.LogEnd.Read(mark, 0) != nil {
		return false
	}

	position := int64(binary.LittleEndian.Uint64(mark))
	return bytes.Equal(mark, s.encodeEnd(position)) && position > s.log.head
}
