package filetree

import (
	"crypto/ed25519"
	"encoding/hex"
	"fmt"
	"io/fs"
	"strings"

	"colloid.net/internal/safepath"
)

// KeyFilePrefix precedes the private key, in hexadecimal, in the file of an operator key or a root key.
const KeyFilePrefix = "colloid-operator-key-1 "

// Bounds of the size of a key file, in bytes.
const (
	keyFileSizeMin = int64(len(KeyFilePrefix) + 2*ed25519.SeedSize)
	KeyFileSizeMax = 256
)

// ParseKey returns the key in the text of a key file, or nil if the text is anything else.
func ParseKey(text []byte) ed25519.PrivateKey {
	digits, hasPrefix := strings.CutPrefix(strings.TrimSpace(string(text)), KeyFilePrefix)
	seed, err := hex.DecodeString(digits)
	if !hasPrefix || err != nil || len(seed) != ed25519.SeedSize {
		return nil
	}
	return ed25519.NewKeyFromSeed(seed)
}

// refuseKey returns an error if a file holds a key. Project.Private lists only the keys that this command could use, while a
// checkout may also have those of CI, under any name.
func refuseKey(h *safepath.Handle) error {
	if !mayBeKey(h.Info) {
		return nil
	}

	text, _ := h.ReadAll(KeyFileSizeMax) // a file that cannot be read cannot be sent either
	return refuseKeyText(h.Path, text)
}

func mayBeKey(info fs.FileInfo) bool {
	return info.Mode().IsRegular() && keyFileSizeMin <= info.Size() && info.Size() <= KeyFileSizeMax
}

func refuseKeyText(path string, text []byte) error {
	if len(text) > KeyFileSizeMax || ParseKey(text) == nil {
		return nil
	}
	return fmt.Errorf("%s is a Colloid key: %w; move it out of the project, together with its SSH key", path, ErrPrivate)
}
