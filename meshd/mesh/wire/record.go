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

	valueSize, proofSize := entryLengths(raw[DotSize:])
	end := EntryHeaderSize + valueSize
	if end+proofSize > len(raw) {
		return Dot{}, nil, nil, false
	}

	return DotAt(raw), raw[EntryHeaderSize:end:end], raw[end+proofSize:], true
}

const valueLengthBits = 10

func entryLengths(field []byte) (value, proof int) {
	n := int(binary.BigEndian.Uint16(field))
	return n & (1<<valueLengthBits - 1), 8 * (n >> valueLengthBits)
}

// ProofAt returns the proof of the first entry of raw. It is empty if the entry is unsigned or missing.
func ProofAt(raw []byte) []byte {
	_, value, rest, ok := NextEntry(raw)
	if !ok {
		return nil
	}
	end := len(raw) - len(rest)
	return raw[EntryHeaderSize+len(value) : end : end]
}

// AppendEntry appends one unsigned entry. The value must be at most ValueMax bytes.
func AppendEntry(dst []byte, dot Dot, value []byte) []byte {
	return AppendSignedEntry(dst, dot, value, nil)
}

// AppendSignedEntry appends an entry with a proof: an 8-byte rank, followed by a signature whose format depends on the
// key's family. The proof's size must be a multiple of 8 and at most ProofMax. See also WriterProofSize.
func AppendSignedEntry(dst []byte, dot Dot, value, proof []byte) []byte {
	if len(value) > ValueMax || len(proof) > ProofMax || len(proof)%8 != 0 {
		panic("wire: invalid size of an entry's value or proof")
	}
	dst = AppendDot(dst, dot)
	dst = binary.BigEndian.AppendUint16(dst, uint16(len(proof)/8<<valueLengthBits|len(value)))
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
