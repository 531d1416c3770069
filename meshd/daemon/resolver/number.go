package resolver

import (
	"crypto/rand"
	"encoding/binary"
)

// newNumber returns an unpredictable query ID.
func newNumber() uint16 {
	var b [2]byte
	_, _ = rand.Read(b[:]) // never fails
	return binary.BigEndian.Uint16(b[:])
}
