package workload

import "bytes"

// An encoded spec that would not fit its register is packed, because its names mostly repeat the project's. The method
// is LZ77 with the longest match, and of those the first. Unlike the output of compress/flate, which may change with
// any version of Go, that is canonical.
//
// The packed form is packedMark, and then any number of these, shown in bits:
//
//	0nnnnnnn, n+1 bytes      literal bytes
//	1nnnnnpp pppppppp        n+matchMin bytes of the output so far, which begin p+1 bytes before its end
const (
	packedMark = 0xc5 // in the place of the runtime class

	literalsMax = 128
	matchMin    = 4
	matchMax    = matchMin + 31
	distanceMax = 1024

	// unpackedMax bounds the time that packing takes.
	unpackedMax = 8 * RegisterSizeMax
)

// fitRegister returns the packed form of an encoded spec if only that fits a register, and otherwise the spec.
func fitRegister(plain []byte) []byte {
	if len(plain) <= RegisterSizeMax || len(plain) > unpackedMax {
		return plain
	}

	packed := pack(plain)
	if len(packed) > RegisterSizeMax {
		return plain
	}

	return packed
}

func pack(plain []byte) []byte {
	packed := []byte{packedMark}
	run := 0 // where the open run of literals has its count; 0 if there is none

	for at := 0; at < len(plain); {
		distance, length := longestMatch(plain, at)
		switch {
		case length > 0:
			packed = append(packed, 0x80|byte(length-matchMin)<<2|byte((distance-1)>>8), byte(distance-1))
			run = 0
		case run == 0 || packed[run] == literalsMax-1:
			run = len(packed)
			packed = append(packed, 0, plain[at])
		default:
			packed[run]++
			packed = append(packed, plain[at])
		}

		at += max(length, 1)
	}

	return packed
}

// longestMatch finds the bytes at a position among those before it. length is 0 if no match is long enough.
func longestMatch(plain []byte, at int) (distance, length int) {
	window := plain[max(0, at-distanceMax):at]
	for n := matchMin; n <= min(matchMax, len(plain)-at); n++ {
		found := bytes.Index(window, plain[at:at+n])
		if found < 0 {
			break
		}

		window = window[found:]
		distance, length = len(window), n
	}

	return distance, length
}

// unpack reverses fitRegister. Decode checks that the input is canonical.
func unpack(encoded []byte) ([]byte, error) {
	if len(encoded) == 0 || encoded[0] != packedMark {
		return encoded, nil
	}
	if len(encoded) > RegisterSizeMax {
		return nil, ErrNotCanonical
	}

	var plain []byte
	for r := (reader{rest: encoded[1:]}); len(r.rest) > 0; {
		code := int(r.byte())
		if code < literalsMax {
			if code >= len(r.rest) {
				return nil, ErrTruncated
			}
			plain = append(plain, r.take(code+1)...)
			continue
		}

		length := code>>2&31 + matchMin
		distance := code&3<<8 + int(r.byte()) + 1
		if distance > len(plain) || length > distance {
			return nil, ErrNotCanonical
		}
		plain = append(plain, plain[len(plain)-distance:][:length]...)
	}

	return plain, nil
}
