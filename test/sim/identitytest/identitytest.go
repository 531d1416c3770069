// Package identitytest provides fast, insecure identities for tests and the simulator. No daemon may import it.
package identitytest

import (
	"crypto/subtle"
	"encoding/binary"
	"io"

	"github.com/dchest/siphash"
	"github.com/flynn/noise"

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

// AgreementKey implements identity.Identity.
func (Identity) AgreementKey(peer identity.PublicKey) []byte { return peer[:] }

// Agreement implements identity.Identity.
func (i Identity) Agreement() (noise.DHFunc, noise.DHKey) {
	own := i.Public()
	return xor{}, noise.DHKey{Private: own[:], Public: own[:]}
}

// xor is a Diffie-Hellman function whose public keys are the private ones.
type xor struct{}

func (xor) DHLen() int     { return identity.PublicSize }
func (xor) DHName() string { return "XOR" }

func (xor) GenerateKeypair(random io.Reader) (noise.DHKey, error) {
	key := make([]byte, identity.PublicSize)
	_, err := io.ReadFull(random, key)
	return noise.DHKey{Private: key, Public: key}, err
}

func (xor) DH(private, public []byte) ([]byte, error) {
	shared := make([]byte, identity.PublicSize)
	subtle.XORBytes(shared, private, public)
	return shared, nil
}
