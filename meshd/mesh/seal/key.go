package seal

import (
	"crypto/hkdf"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"io"
)

// KeySize is the size of a cluster key.
const KeySize = 32

// Key is a cluster's secret or a key that derives from one. Formatting it prints the cluster ID, never the key.
type Key [KeySize]byte

// Key derivation labels, for domain separation. They are part of the protocol.
const (
	labelHash = "colloid v1 key hash"
)

// GenerateKey generates a cluster key. random must be cryptographically secure.
func GenerateKey(random io.Reader) (Key, error) {
	var k Key
	if _, err := io.ReadFull(random, k[:]); err != nil {
		return Key{}, fmt.Errorf("generate cluster key: %w", err)
	}
	if k.IsZero() {
		return Key{}, fmt.Errorf("generate cluster key: the random source returned only zeros")
	}
	return k, nil
}

// IsZero reports whether k was never set.
func (k Key) IsZero() bool { return k == Key{} }

// Format implements fmt.Formatter for every verb, so that no log line can hold a key.
func (k Key) Format(f fmt.State, _ rune) { fmt.Fprintf(f, "key of cluster %016x", ClusterID(k)) }

// ClusterID returns the public ID of a cluster: the first 8 bytes of the key's SHA-256.
func ClusterID(k Key) uint64 {
	sum := sha256.Sum256(k[:])
	return binary.BigEndian.Uint64(sum[:])
}

// HashKey returns the SipHash key for key hashes and placement scores. It is secret and per cluster, so outsiders
// cannot find collisions and records from other clusters are rejected.
func HashKey(k Key) (k0, k1 uint64) {
	raw := Derive(k, labelHash)
	return binary.BigEndian.Uint64(raw[:]), binary.BigEndian.Uint64(raw[8:])
}

// Derive returns the key for one purpose: HKDF-SHA256 without salt, the label as info.
func Derive(k Key, label string) Key {
	raw, err := hkdf.Key(sha256.New, k[:], nil, label, KeySize)
	if err != nil {
		panic("seal: " + err.Error()) // unreachable: the lengths are constant
	}
	return Key(raw)
}
