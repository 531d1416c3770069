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

// markEnd records that the log is durable up to a position. No commit waits for the mark, and its write may fail, because an older
// mark is still true.
func (s *Store) markEnd(position int64) {
	if s.files.LogEnd != nil {
		_ = s.files.LogEnd.Write(s.encodeEnd(position), 0)
	}
}

// MarksEnd reports whether the store has the optional file for the end of its log.
func (s *Store) MarksEnd() bool { return s.files.LogEnd != nil }

// SyncEnd lets the last position that was passed to Synced survive a power cut. It needs MarksEnd, and may run concurrently with
// other methods.
func (s *Store) SyncEnd() error { return s.files.LogEnd.Sync() }

// endsEarly reports whether the log has been read up to a point before its mark. A fork changes the seed, which voids the mark.
func (s *Store) endsEarly() bool {
	mark := s.encodeEnd(0)
	if s.files.LogEnd == nil || s.files.LogEnd.Read(mark, 0) != nil {
		return false
	}

	position := int64(binary.LittleEndian.Uint64(mark))
	return bytes.Equal(mark, s.encodeEnd(position)) && position > s.log.head
}
