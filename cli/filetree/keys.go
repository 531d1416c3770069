package filetree

import (
	"crypto/ed25519"
	"encoding/hex"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"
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
func refuseKey(path string, info fs.FileInfo) error {
	return refuseKeyFrom(path, info, func() (*os.File, error) { return os.Open(path) })
}

// refuseKeyFrom is like refuseKey, with another way to open the file.
func refuseKeyFrom(path string, info fs.FileInfo, open func() (*os.File, error)) error {
	if !info.Mode().IsRegular() || info.Size() < keyFileSizeMin || info.Size() > KeyFileSizeMax {
		return nil
	}

	// A file that cannot be read cannot be sent either.
	file, err := open()
	if err != nil {
		return nil
	}
	defer file.Close()

	text, _ := io.ReadAll(io.LimitReader(file, KeyFileSizeMax))
	if ParseKey(text) == nil {
		return nil
	}
	return fmt.Errorf("%s is a Colloid key: %w; move it out of the project, together with its SSH key", path, ErrPrivate)
}
