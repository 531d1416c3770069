// Package identity implements a cell's Ed25519 identity, with which it signs its records and agrees on keys with other
// cells.
package identity

import (
	"crypto/ecdh"
	"crypto/ed25519"
	"crypto/sha512"
	"encoding/binary"
	"io"
	"math/big"
	"slices"

	"github.com/flynn/noise"

	"colloid.net/meshd/mesh/wire"
)

// Sizes in bytes.
const (
	PublicSize    = ed25519.PublicKeySize
	SignatureSize = ed25519.SignatureSize
)

// PublicKey is a cell's Ed25519 public key.
type PublicKey [PublicSize]byte

// ID returns the cell ID, which is the start of the key. A record that includes the key is therefore verifiable without
// any other state.
func (k PublicKey) ID() wire.CellID { return wire.CellID(binary.BigEndian.Uint64(k[:])) }

// Identity is a private key and its signature scheme. It is an interface so that the simulator can use a cheaper scheme.
// It is not safe for concurrent use.
type Identity interface {
	Public() PublicKey
	// Sign returns a signature of SignatureSize bytes.
	Sign(message []byte) []byte
	// Verify checks any cell's signature without allocating.
	Verify(signer PublicKey, message, signature []byte) bool
	// Shared returns key material that only this cell and peer can compute, or false if peer is not a usable key. Pass
	// it through a key derivation function.
	Shared(peer PublicKey) ([32]byte, bool)
	// Agreement returns the Diffie-Hellman function and this cell's key pair for one Noise handshake. The pair's private
	// half is a placeholder that only the returned function understands.
	Agreement() (noise.DHFunc, noise.DHKey)
	// AgreementKey returns the public key that a peer uses in a handshake, or nil if peer is not a usable key.
	AgreementKey(peer PublicKey) []byte
}

// sharedMax bounds the cache of shared secrets, which is cleared when full.
const sharedMax = 8192

type keyPair struct {
	signing   ed25519.PrivateKey
	agreement *ecdh.PrivateKey
	shared    map[PublicKey][32]byte
}

// New returns the identity with the given RFC 8032 seed. Key agreement is X25519 with the same scalar; see Thormarker,
// "On using the same key pair for Ed25519 and an X25519 based KEM" (2021).
func New(seed [32]byte) Identity {
	scalar := sha512.Sum512(seed[:])
	agreement, err := ecdh.X25519().NewPrivateKey(scalar[:32])
	if err != nil {
		panic("identity: " + err.Error()) // any 32 bytes are a valid key
	}
	return &keyPair{ed25519.NewKeyFromSeed(seed[:]), agreement, map[PublicKey][32]byte{}}
}

func (k *keyPair) Public() PublicKey          { return PublicKey(k.signing[ed25519.SeedSize:]) }
func (k *keyPair) Sign(message []byte) []byte { return ed25519.Sign(k.signing, message) }

func (k *keyPair) Verify(signer PublicKey, message, signature []byte) bool {
	return ed25519.Verify(signer[:], message, signature)
}

func (k *keyPair) Shared(peer PublicKey) ([32]byte, bool) {
	if secret, ok := k.shared[peer]; ok {
		return secret, true
	}

	public, err := ecdh.X25519().NewPublicKey(montgomery(peer))
	if err != nil {
		return [32]byte{}, false
	}

	secret, err := k.agreement.ECDH(public)
	if err != nil {
		return [32]byte{}, false // a point of small order
	}
	if len(k.shared) >= sharedMax {
		clear(k.shared)
	}

	k.shared[peer] = [32]byte(secret)
	return [32]byte(secret), true
}

func (k *keyPair) AgreementKey(peer PublicKey) []byte { return montgomery(peer) }

func (k *keyPair) Agreement() (noise.DHFunc, noise.DHKey) {
	return &curve{static: k.agreement}, noise.DHKey{Private: []byte{staticKey}, Public: k.agreement.PublicKey().Bytes()}
}

// curve is X25519 for one handshake. Unlike noise.DH25519, it keeps the parsed private keys. Parsing one computes its
// public key, which would double the cost of every operation.
type curve struct{ static, ephemeral *ecdh.PrivateKey }

// Placeholders for the private keys of a curve.
const (
	staticKey = iota
	ephemeralKey
)

func (*curve) DHLen() int     { return 32 }
func (*curve) DHName() string { return "25519" }

func (c *curve) GenerateKeypair(random io.Reader) (noise.DHKey, error) {
	var seed [32]byte
	_, err := io.ReadFull(random, seed[:])
	if err == nil {
		c.ephemeral, err = ecdh.X25519().NewPrivateKey(seed[:])
	}
	if err != nil {
		return noise.DHKey{}, err
	}

	return noise.DHKey{Private: []byte{ephemeralKey}, Public: c.ephemeral.PublicKey().Bytes()}, nil
}

func (c *curve) DH(private, public []byte) ([]byte, error) {
	peer, err := ecdh.X25519().NewPublicKey(public)
	if err != nil {
		return nil, err
	}
	if private[0] == staticKey {
		return c.static.ECDH(peer)
	}
	return c.ephemeral.ECDH(peer)
}

// montgomery converts an Ed25519 key to X25519 with u = (1+y)/(1-y) from RFC 7748, section 4.1. It returns nil for the
// neutral element. The input is public, so variable-time arithmetic is safe.
func montgomery(key PublicKey) []byte {
	key[PublicSize-1] &= 0x7f
	slices.Reverse(key[:])
	one, y := big.NewInt(1), new(big.Int).SetBytes(key[:])
	p := new(big.Int).Sub(new(big.Int).Lsh(one, 255), big.NewInt(19))

	u := new(big.Int).ModInverse(new(big.Int).Sub(one, y), p)
	if u == nil {
		return nil
	}

	u.Mod(u.Mul(u, y.Add(y, one)), p).FillBytes(key[:])
	slices.Reverse(key[:])
	return key[:]
}
