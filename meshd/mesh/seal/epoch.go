package seal

import (
	"bytes"
	"cmp"
	"encoding/binary"
)

// EpochSize is the size of an encoded Epoch.
const EpochSize = KeySize + 4 + 4 + 32

// Epoch is the result of a key rotation. Its key protects datagrams, stored secrets and join tokens. The cluster ID, hash
// key and digests always derive from the bootstrap key. The zero Epoch means that the bootstrap key is still in use.
type Epoch struct {
	Key      Key
	Number   uint32      // rotations so far
	Excludes Revocations // known when Key was generated
}

// Revocations identifies a set of revocation records. The zero value is the empty set.
type Revocations struct {
	Count  uint32
	Digest [32]byte
}

// Outranks decides between concurrent rotations that exclude the same cells.
func (e Epoch) Outranks(other Epoch) bool {
	return cmp.Or(cmp.Compare(e.Number, other.Number), bytes.Compare(e.Key[:], other.Key[:])) > 0
}

// Append appends the EpochSize bytes of e.
func (e Epoch) Append(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint32(append(dst, e.Key[:]...), e.Number)
	return append(binary.BigEndian.AppendUint32(dst, e.Excludes.Count), e.Excludes.Digest[:]...)
}

// EpochAt reads the epoch at the start of raw, which must hold EpochSize bytes.
func EpochAt(raw []byte) Epoch {
	rest := raw[KeySize:]
	return Epoch{Key(raw), binary.BigEndian.Uint32(rest), Revocations{binary.BigEndian.Uint32(rest[4:]), [32]byte(rest[8:])}}
}
