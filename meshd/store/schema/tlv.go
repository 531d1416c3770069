package schema

import (
	"encoding/binary"
	"errors"
	"fmt"

	"colloid.net/meshd/mesh/wire"
)

// A value is a version byte followed by fields of tag (1 byte), length (1 byte) and data, in ascending tag order. Only
// list tags repeat. Unknown tags are skipped for forward compatibility, unless the high bit marks them as critical. Any
// other non-canonical encoding is an error.

const (
	valueVersion = 1
	tlvLengthMax = 255
	tagCritical  = 0x80 // marks tags that a reader must not skip
)

var errTLV = errors.New("state: malformed value")

// ErrCritical is returned for a value with an unknown critical field.
var ErrCritical = errors.New("state: value has a critical field that this version does not support")

func appendTLV(dst []byte, tag byte, value []byte) []byte {
	if len(value) > tlvLengthMax {
		panic("state: field longer than 255 bytes")
	}
	dst = append(dst, tag, byte(len(value)))
	return append(dst, value...)
}

func appendTLV64(dst []byte, tag byte, value uint64) []byte {
	var raw [8]byte
	binary.BigEndian.PutUint64(raw[:], value)
	return appendTLV(dst, tag, raw[:])
}

func appendTLV32(dst []byte, tag byte, value uint32) []byte {
	var raw [4]byte
	binary.BigEndian.PutUint32(raw[:], value)
	return appendTLV(dst, tag, raw[:])
}

// tags is a set of tags below 32.
type tags uint32

func (s tags) has(tag byte) bool { return tag < 32 && s>>tag&1 != 0 }

// eachTLV calls f for each field of a value. Tags in single must not repeat.
func eachTLV(value []byte, single tags, f func(tag byte, field []byte) error) error {
	if len(value) < 1 || len(value) > wire.LargeValueMax || value[0] != valueVersion {
		return errTLV
	}

	last := -1
	for rest := value[1:]; len(rest) > 0; {
		if len(rest) < 2 {
			return errTLV
		}

		tag, end := rest[0], 2+int(rest[1])
		repeated := int(tag) == last && single.has(tag)
		if len(rest) < end || int(tag) < last || repeated {
			return errTLV
		}
		if tag&tagCritical != 0 {
			return fmt.Errorf("%w: tag %d", ErrCritical, tag)
		}
		if err := f(tag, rest[2:end]); err != nil {
			return err
		}

		last, rest = int(tag), rest[end:]
	}

	return nil
}

// textOf decodes display text. It accepts only printable ASCII, which is safe for terminals.
func textOf(field []byte) (string, error) {
	for _, b := range field {
		if !isPrintable(b) {
			return "", errTLV
		}
	}
	return string(field), nil
}

func isPrintable(b byte) bool { return b >= 0x20 && b <= 0x7e }

// Printable truncates text to limit bytes and replaces bytes that are not printable ASCII with "?". All display text
// sent between cells has this form, so that it is safe for terminals.
func Printable(text string, limit int) []byte {
	out := []byte(text[:min(len(text), limit)])
	for i, b := range out {
		if !isPrintable(b) {
			out[i] = '?'
		}
	}
	return out
}

func uint64Of(field []byte) (uint64, error) {
	if len(field) != 8 {
		return 0, errTLV
	}
	return binary.BigEndian.Uint64(field), nil
}

func uint32Of(field []byte) (uint32, error) {
	if len(field) != 4 {
		return 0, errTLV
	}
	return binary.BigEndian.Uint32(field), nil
}
