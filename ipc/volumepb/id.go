package volumepb

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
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

// ConversionLabel returns the label of the snapshot with which a converted volume begins. original is the ID of its source.
func ConversionLabel(original []byte) *Label {
	return &Label{Id: hex.EncodeToString(original[:min(len(original), idSize)])}
}

// IsConversionOf reports whether OPERATION_CONVERT has made the snapshot from another. No request can put a label on a
// scheduled or a manual snapshot.
func (s *Summary) IsConversionOf(original []byte) bool {
	isPlain := s.Reason == ReasonScheduled || s.Reason == ReasonManual
	return isPlain && s.Label != nil && s.Label.Id == ConversionLabel(original).Id
}
