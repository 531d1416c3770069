package volumepb

import (
	"bytes"
	"encoding/binary"
)

// idSize is the length of Summary.Id, in bytes.
const idSize = 32

// SnapshotID returns the Summary.Id of the snapshot that has a number in a synchronous volume's undo log.
func SnapshotID(number uint64) []byte {
	id := make([]byte, idSize)
	binary.BigEndian.PutUint64(id, number)
	return id
}

// SnapshotNumber is the inverse of SnapshotID. It returns 0 for any other ID.
func SnapshotNumber(id []byte) uint64 {
	if len(id) != idSize || !bytes.Equal(id, SnapshotID(binary.BigEndian.Uint64(id))) {
		return 0
	}
	return binary.BigEndian.Uint64(id)
}
