// Package dotdigest identifies the set of values that a key has, for conditional writes. A cell computes the digest from its
// register, and the CLI from signed statements.
package dotdigest

import (
	"encoding/binary"

	"github.com/dchest/siphash"
)

// Key0 and Key1 key the hash. They are fixed, so all cells agree on a digest.
const (
	Key0 = 0x636f6c6c6f69642d
	Key1 = 0x646f74646967657a
)

// Set accumulates dots in any order. The zero value is empty.
type Set struct{ sum uint64 }

// Add adds the dot of one value.
func (s *Set) Add(actor, sequence uint64) {
	var dot [16]byte
	binary.BigEndian.PutUint64(dot[:], actor)
	binary.BigEndian.PutUint64(dot[8:], sequence)
	s.sum += siphash.Hash(Key0, Key1, dot[:])
}

// Digest is never 0 or 1, which the control API reserves.
func (s *Set) Digest() uint64 {
	if s.sum < 2 {
		return s.sum + 2
	}
	return s.sum
}
