package wire

import "encoding/binary"

// EntryHeaderSize is the size of an entry without its value.
const EntryHeaderSize = 18

// NextEntry decodes the first entry in raw. ok is false if raw is empty or malformed. A successfully parsed record is
// never malformed.
func NextEntry(raw []byte) (dot Dot, value, rest []byte, ok bool) {
	if len(raw) < EntryHeaderSize {
		return Dot{}, nil, nil, false
	}

	l := layoutOf(raw[DotSize:], raw[EntryHeaderSize:])
	body := raw[EntryHeaderSize:]
	if !l.valid || l.end > len(body) {
		return Dot{}, nil, nil, false
	}

	return DotAt(raw), body[l.value:l.proof:l.proof], body[l.end:], true
}

const (
	valueLengthBits = 10
	// largeValueMark stands for the length of a value above ValueMax, which is in the largeLengthSize bytes before it.
	largeValueMark  = 1<<valueLengthBits - 1
	largeLengthSize = 2
)

// layout holds offsets into the body of an entry, which is the part after its header.
type layout struct {
	value, proof, end int
	valid             bool // the sizes are canonical and within their limits
}

// layoutOf decodes the lengths field of an entry. The body may be truncated.
func layoutOf(field, body []byte) layout {
	n := int(binary.BigEndian.Uint16(field))
	valueSize := n & largeValueMark
	proofSize := 8 * (n >> valueLengthBits)

	l := layout{valid: valueSize <= ValueMax}
	if valueSize == largeValueMark && len(body) >= largeLengthSize {
		valueSize = int(binary.BigEndian.Uint16(body))
		l = layout{value: largeLengthSize, valid: valueSize > ValueMax && valueSize <= LargeValueMax}
	}

	l.proof = l.value + valueSize
	l.end = l.proof + proofSize
	l.valid = l.valid && proofSize <= ProofMax
	return l
}

// ProofAt returns the proof of the first entry of raw. It is empty if the entry is unsigned or missing.
func ProofAt(raw []byte) []byte {
	if _, _, _, ok := NextEntry(raw); !ok {
		return nil
	}

	body := raw[EntryHeaderSize:]
	l := layoutOf(raw[DotSize:], body)
	return body[l.proof:l.end:l.end]
}

// AppendEntry appends one unsigned entry. The value must be at most LargeValueMax bytes.
func AppendEntry(dst []byte, dot Dot, value []byte) []byte {
	return AppendSignedEntry(dst, dot, value, nil)
}

// AppendSignedEntry appends an entry with a proof: an 8-byte rank, followed by a signature whose format depends on the
// key's family. The proof's size must be a multiple of 8 and at most ProofMax. See also WriterProofSize.
func AppendSignedEntry(dst []byte, dot Dot, value, proof []byte) []byte {
	if len(value) > LargeValueMax || len(proof) > ProofMax || len(proof)%8 != 0 {
		panic("wire: invalid size of an entry's value or proof")
	}

	dst = AppendDot(dst, dot)
	proofBits := uint16(len(proof) / 8 << valueLengthBits)
	if len(value) <= ValueMax {
		dst = binary.BigEndian.AppendUint16(dst, proofBits|uint16(len(value)))
	} else {
		dst = binary.BigEndian.AppendUint16(dst, proofBits|largeValueMark)
		dst = binary.BigEndian.AppendUint16(dst, uint16(len(value)))
	}

	return append(append(dst, value...), proof...)
}

// DotAt reads the dot at the start of raw, which must hold 16 bytes.
func DotAt(raw []byte) Dot {
	return Dot{CellID(binary.BigEndian.Uint64(raw)), binary.BigEndian.Uint64(raw[8:])}
}

// AppendDot appends the 16 bytes of a dot (a VVEntry).
func AppendDot(dst []byte, dot Dot) []byte {
	dst = binary.BigEndian.AppendUint64(dst, uint64(dot.Actor))
	return binary.BigEndian.AppendUint64(dst, dot.Sequence)
}

// ContextLookup returns the sequence that a raw context (sorted by actor) holds for actor, 0 if none.
func ContextLookup(context []byte, actor CellID) uint64 {
	low, high := 0, len(context)/DotSize
	for low < high {
		middle := int(uint(low+high) >> 1)
		dot := DotAt(context[middle*DotSize:])
		switch {
		case dot.Actor == actor:
			return dot.Sequence
		case dot.Actor < actor:
			low = middle + 1
		default:
			high = middle
		}
	}

	return 0
}
