package join

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"slices"
	"strings"

	"colloid.net/meshd/mesh/seal"
	"github.com/flynn/noise"
)

const (
	labelStatic = "colloid v1 join static key"
	labelCode   = "colloid v1 approval code"
	codeHalf    = 10
)

// PublicKey is the X25519 key with which a cluster identifies itself to joiners that need approval.
type PublicKey [dhSize]byte

// Code identifies one joiner's request to one cluster. The first 80 bits are a hash of the joiner's public key. The
// other 80 bind that hash to the cluster's public key, so any member can detect a typo or an impostor seed. A single
// hash over both keys would allow a birthday attack, because a man in the middle chooses one key on each side.
type Code [2 * codeHalf]byte

// CodeFor returns the code of the joiner that holds the private key.
func CodeFor(private seal.Key, cluster PublicKey) Code {
	return newCode(keyPair(private).Public, cluster[:])
}

func newCode(joiner, cluster []byte) Code {
	sum := sha256.Sum256(append([]byte(labelCode), joiner...))
	return Code(sum[:]).boundTo(cluster)
}

func (c Code) boundTo(cluster []byte) Code {
	sum := sha256.Sum256(slices.Concat([]byte(labelCode), c[:codeHalf], cluster))
	copy(c[codeHalf:], sum[:])
	return c
}

// Matches reports whether the code was made for the cluster with the given key.
func (c Code) Matches(cluster seal.Key) bool { return c == c.boundTo(clusterKeyPair(cluster).Public) }

// String returns four groups of eight base32 characters.
func (c Code) String() string {
	text := codeEncoding.EncodeToString(c[:])
	return text[:8] + "-" + text[8:16] + "-" + text[16:24] + "-" + text[24:]
}

// ParseCode parses the output of Code.String, ignoring case and hyphens.
func ParseCode(text string) (Code, error) {
	raw, err := codeEncoding.DecodeString(strings.ToLower(strings.ReplaceAll(text, "-", "")))
	if err != nil || len(raw) != len(Code{}) {
		return Code{}, errors.New("invalid approval code: copy the four groups of characters from the joining machine")
	}
	return Code(raw), nil
}

func clusterKeyPair(cluster seal.Key) noise.DHKey { return keyPair(seal.Derive(cluster, labelStatic)) }

func keyPair(private seal.Key) noise.DHKey {
	pair, err := suite.GenerateKeypair(bytes.NewReader(private[:]))
	if err != nil {
		panic("join: " + err.Error()) // any 32 bytes are a valid private key
	}
	return pair
}
