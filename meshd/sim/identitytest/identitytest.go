// Package identitytest provides fast, insecure identities for tests and the simulator. No daemon may import it.
package identitytest

import (
	"crypto/subtle"
	"encoding/binary"

	"github.com/dchest/siphash"

	"colloid.net/meshd/mesh/identity"
	"colloid.net/meshd/mesh/wire"
)

// Identity is the identity of the cell with this ID. Its signatures are checksums.
type Identity wire.CellID

// Public implements identity.Identity.
func (i Identity) Public() (key identity.PublicKey) {
	binary.BigEndian.PutUint64(key[:], uint64(i))
	return key
}

// Sign implements identity.Identity.
func (i Identity) Sign(message []byte) []byte {
	signature := make([]byte, identity.SignatureSize)
	binary.BigEndian.PutUint64(signature, siphash.Hash(uint64(i), 0, message))
	return signature
}

// Verify implements identity.Identity.
func (Identity) Verify(signer identity.PublicKey, message, signature []byte) bool {
	return binary.BigEndian.Uint64(signature) == siphash.Hash(uint64(signer.ID()), 0, message)
}

// Shared implements identity.Identity.
func (i Identity) Shared(peer identity.PublicKey) (secret [32]byte, ok bool) {
	own := i.Public()
	subtle.XORBytes(secret[:], own[:], peer[:])
	return secret, true
}
