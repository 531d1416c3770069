package api

import (
	"crypto/rand"
	"encoding/base32"
	"fmt"
)

// tokenLength is the length of the text form: 32 bytes in base32 without padding.
const tokenLength = 52

var tokenEncoding = base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567").WithPadding(base32.NoPadding)

// FormatToken returns the text form of a join token: 52 lower-case base32 letters and digits.
func FormatToken(token [32]byte) string { return tokenEncoding.EncodeToString(token[:]) }

// ParseToken accepts exactly what FormatToken prints. Its errors do not repeat the text, which is
// a secret even when mistyped.
func ParseToken(text string) ([32]byte, error) {
	if len(text) != tokenLength {
		return [32]byte{}, fmt.Errorf("join token has %d characters, want %d: copy it from `colloid cluster token`",
			len(text), tokenLength)
	}

	var token [32]byte
	raw, err := tokenEncoding.DecodeString(text)
	if err != nil || copy(token[:], raw) != len(token) || FormatToken(token) != text {
		return [32]byte{}, fmt.Errorf("join token is mistyped: copy it from `colloid cluster token`")
	}

	return token, nil
}

// GenerateToken returns the text form of a new join token with 256 random bits.
func GenerateToken() string {
	var token [32]byte
	rand.Read(token[:]) // never fails
	return FormatToken(token)
}
