package volumepb

import (
	"encoding/hex"
	"errors"
	"slices"
)

// CacheKey names one version of one file of a fill's source. The sender chooses it, and the volume's owner caches the file's content
// under it, so that a later fill need not send that content again. The zero key stands for a file that is not cached.
type CacheKey [16]byte

// The PAX records of a regular file in the archive of a fill.
const (
	// RecordCacheKey has the file's key in hexadecimal.
	RecordCacheKey = "COLLOID.key"
	// RecordCachedSize has the size of a file whose content is in the cache, and not in the archive.
	RecordCachedSize = "COLLOID.cached"
)

func (k CacheKey) String() string { return hex.EncodeToString(k[:]) }

// ParseCacheKey is the inverse of String.
func ParseCacheKey(text string) (key CacheKey, ok bool) {
	raw, _ := hex.DecodeString(text) // the comparison rejects invalid text
	copy(key[:], raw)
	return key, key.String() == text
}

// SendKeys sends a list of keys as replies, of which the last has KeysDone set.
func (c *Conn) SendKeys(keys []CacheKey) error {
	for batch := range slices.Chunk(keys, dataMax/len(CacheKey{})) {
		var piece Reply
		for _, key := range batch {
			piece.Keys = append(piece.Keys, key[:]...)
		}
		if err := c.Send(&piece); err != nil {
			return err
		}
	}

	return c.Send(&Reply{KeysDone: true})
}

// EachKey visits the keys in one reply of SendKeys.
func (r *Reply) EachKey(visit func(CacheKey)) error {
	if len(r.Keys)%len(CacheKey{}) != 0 {
		return errors.New("a list of cached files is malformed")
	}

	for raw := range slices.Chunk(r.Keys, len(CacheKey{})) {
		visit(CacheKey(raw))
	}
	return nil
}
