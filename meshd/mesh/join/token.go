package join

import (
	"encoding/base32"

	"colloid.net/meshd/mesh/seal"
)

const labelToken = "colloid v1 door key"

// tokenMark starts every token that a cluster issues. Cells accept the pre-generated token in their token file, but
// must not accept an issued one there, or it would outlive its expiry or revocation.
const tokenMark = "\x13\x96\xb7\x20\x60" // "colloida" in base32

// Token derives a cluster's default join token from its current key.
func Token(cluster seal.Key) seal.Key { return IssuedToken(cluster, "") }

// IssuedToken derives the join token with the given ID.
func IssuedToken(cluster seal.Key, id string) seal.Key {
	token := seal.Derive(cluster, labelToken+id)
	copy(token[:], tokenMark)
	return token
}

// IsIssued reports whether a token was issued by a cluster instead of pre-generated.
func IsIssued(token seal.Key) bool { return string(token[:len(tokenMark)]) == tokenMark }

var codeEncoding = base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567").WithPadding(base32.NoPadding)
