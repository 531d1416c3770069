// Package grant implements single-use authorizations for exec streams. An operator signs a grant with a private key
// that no cell has and sends it in STREAM_OPEN. runnerd verifies it against the public keys in host policy and
// remembers its nonce until it expires.
//
// A grant covers one command in one workload, but not its standard input. A compromised meshd at either end of the
// session can therefore still type into an interactive shell.
package grant

import (
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"time"
)

// Sizes.
const (
	NonceSize   = 16
	KeyIDSize   = 8
	NameMax     = 96
	version     = 1
	fixedSize   = 1 + KeyIDSize + 8 + NonceSize + sha256.Size + 1
	Size        = fixedSize + NameMax + ed25519.SignatureSize // maximum
	LifetimeMax = time.Hour
)

// signedPrefix provides domain separation for grant signatures.
const signedPrefix = "colloid v1 exec grant\x00"

// Errors.
var (
	ErrMalformed = errors.New("malformed grant")
	ErrSignature = errors.New("the signature of the grant is not valid for this key")
	ErrExpired   = errors.New("the grant has expired")
)

// Grant permits one exec stream into one workload until it expires.
type Grant struct {
	KeyID    [KeyIDSize]byte // which of the operators' keys signed it
	Workload string          // key, such as spread.web
	Expiry   time.Time       // whole seconds, wall clock
	Nonce    [NonceSize]byte
	Command  [sha256.Size]byte // see Command.Digest
}

// Command is the request that a grant permits: an exec or, if Path is set, a copy.
type Command struct {
	Arguments, Environment []string
	User, Directory        string
	Terminal, Input        bool // exec only
	Path                   string
	Into                   bool // the copy writes to the instance
}

// Digest returns a SHA-256 hash of an unambiguous encoding of c.
func (c Command) Digest() [sha256.Size]byte {
	return sha256.Sum256(fmt.Appendf(nil, "%+q %+q %+q %t %t %+q %t %+q",
		c.Arguments, c.Environment, c.User, c.Terminal, c.Input && c.Path == "", c.Path, c.Into, c.Directory))
}

// KeyID returns the first eight bytes of key.
func KeyID(key ed25519.PublicKey) (id [KeyIDSize]byte) {
	copy(id[:], key)
	return id
}

func (g *Grant) body() ([]byte, error) {
	if len(g.Workload) == 0 || len(g.Workload) > NameMax || g.Expiry.Unix() < 0 {
		return nil, fmt.Errorf("grant for %q until %v: %w", g.Workload, g.Expiry, ErrMalformed)
	}
	b := append([]byte{version}, g.KeyID[:]...)
	b = binary.BigEndian.AppendUint64(b, uint64(g.Expiry.Unix()))
	b = append(append(b, g.Nonce[:]...), g.Command[:]...)
	return append(append(b, byte(len(g.Workload))), g.Workload...), nil
}

// Sign encodes a grant with its signature; KeyID is filled in.
func Sign(g Grant, key ed25519.PrivateKey) ([]byte, error) {
	g.KeyID = KeyID(key.Public().(ed25519.PublicKey))
	body, err := g.body()
	if err != nil {
		return nil, err
	}
	return append(body, ed25519.Sign(key, append([]byte(signedPrefix), body...))...), nil
}

// Parse decodes a grant without verifying it, so that the caller can look up the key for Verify.
func Parse(raw []byte) (Grant, error) {
	if len(raw) < fixedSize || raw[0] != version {
		return Grant{}, ErrMalformed
	}

	name := int(raw[fixedSize-1])
	if name == 0 || name > NameMax || len(raw) != fixedSize+name+ed25519.SignatureSize {
		return Grant{}, ErrMalformed
	}

	seconds := binary.BigEndian.Uint64(raw[1+KeyIDSize:])
	if seconds > 1<<40 {
		return Grant{}, ErrMalformed
	}

	g := Grant{Workload: string(raw[fixedSize : fixedSize+name]), Expiry: time.Unix(int64(seconds), 0).UTC()}
	copy(g.KeyID[:], raw[1:])
	copy(g.Command[:], raw[1+KeyIDSize+8+NonceSize:])
	copy(g.Nonce[:], raw[1+KeyIDSize+8:])
	return g, nil
}

// Verify decodes a grant and checks its signature and expiry. The caller must check the workload and the command, and
// reject reuse of the nonce until Expiry.
func Verify(raw []byte, key ed25519.PublicKey, now time.Time) (Grant, error) {
	g, err := Parse(raw)
	if err != nil {
		return Grant{}, err
	}

	body := raw[:len(raw)-ed25519.SignatureSize]
	if g.KeyID != KeyID(key) || !ed25519.Verify(key, append([]byte(signedPrefix), body...), raw[len(body):]) {
		return Grant{}, ErrSignature
	}
	if !now.Before(g.Expiry) || g.Expiry.Sub(now) > LifetimeMax {
		return Grant{}, ErrExpired
	}

	return g, nil
}
