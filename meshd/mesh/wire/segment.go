package wire

import "encoding/binary"

// Sizes of segments, in bytes.
const (
	segmentHeadSize = 12 // type 1, index 1, size 2, digest 8
	// SegmentDataMax is the size of the data in every segment of a message but the last.
	SegmentDataMax = SealedPayloadMax - segmentHeadSize
	// SegmentedPayloadMax holds a record with one large value.
	SegmentedPayloadMax = LargeValueMax + SealedPayloadMax
)

// Segmented describes a message that is too large for a datagram.
type Segmented struct {
	Type   Type   // TypeDelta or TypeAEState
	Size   uint16 // of its payload
	Digest uint64 // of its payload, so that the segments of a retransmission can complete an earlier attempt
}

// Valid reports whether such a message may be sent in segments.
func (m Segmented) Valid() bool {
	hasRecords := m.Type == TypeDelta || m.Type == TypeAEState
	return hasRecords && m.Size > SealedPayloadMax && m.Size <= SegmentedPayloadMax
}

// Segment is the payload of a SEGMENT. The nonce in its header is that of the whole message.
type Segment struct {
	Of    Segmented
	Index uint8
	Data  []byte // begins at Index*SegmentDataMax in the message's payload
}

// AppendSegment appends the payload of a SEGMENT.
func AppendSegment(dst []byte, s Segment) []byte {
	dst = append(dst, byte(s.Of.Type), s.Index)
	dst = binary.BigEndian.AppendUint16(dst, s.Of.Size)
	dst = binary.BigEndian.AppendUint64(dst, s.Of.Digest)
	return append(dst, s.Data...)
}

// ParseSegment decodes the payload of a SEGMENT. The data aliases it.
func ParseSegment(payload []byte) (Segment, error) {
	if len(payload) <= segmentHeadSize {
		return Segment{}, ErrLength
	}

	s := Segment{Index: payload[1], Data: payload[segmentHeadSize:]}
	s.Of.Type = Type(payload[0])
	s.Of.Size = binary.BigEndian.Uint16(payload[2:])
	s.Of.Digest = binary.BigEndian.Uint64(payload[4:])

	remaining := int(s.Of.Size) - int(s.Index)*SegmentDataMax
	if !s.Of.Valid() || len(s.Data) != min(remaining, SegmentDataMax) {
		return Segment{}, ErrLength
	}

	return s, nil
}
