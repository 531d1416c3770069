package manifest

import (
	"encoding/hex"
	"fmt"
	"strings"
)

// Digest is a sha256. The zero value means none.
type Digest [32]byte

// String returns "sha256:" and 64 hex digits.
func (d Digest) String() string { return "sha256:" + d.Hex() }

// Hex returns the digest without the prefix.
func (d Digest) Hex() string { return hex.EncodeToString(d[:]) }

// ParseDigest is the inverse of Digest.String.
func ParseDigest(text string) (Digest, error) {
	digits, ok := strings.CutPrefix(text, "sha256:")
	if !ok {
		return Digest{}, fmt.Errorf("digest %.80q is not a sha256", text)
	}
	return ParseHex(digits)
}

// ParseHex accepts 64 lower-case hexadecimal digits.
func ParseHex(digits string) (Digest, error) {
	raw, err := hex.DecodeString(digits)
	if err != nil || len(raw) != 32 || strings.ToLower(digits) != digits {
		return Digest{}, fmt.Errorf("digest %.80q is not a sha256 of 64 lower-case hexadecimal digits", digits)
	}
	return Digest(raw), nil
}

// MarshalText implements encoding.TextMarshaler.
func (d Digest) MarshalText() ([]byte, error) { return []byte(d.String()), nil }

// UnmarshalText is strict: see ParseDigest.
func (d *Digest) UnmarshalText(text []byte) (err error) {
	*d, err = ParseDigest(string(text))
	return err
}
