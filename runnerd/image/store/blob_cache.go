package store

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"colloid.net/runnerd/image/manifest"
)

// File name prefixes of cached blobs pulled without and with credentials.
const (
	keptPublic  = "public-"
	keptPrivate = "private-"
	// KeptLoaded prefixes the blobs of loaded images. They are never evicted, because no registry has them.
	KeptLoaded = "loaded-"
)

// KeptBlobName returns the file name of a blob in the peer cache. runnerd fills and trims the cache; the store removes
// the blobs of deleted images.
func KeptBlobName(digest manifest.Digest, private bool) string {
	if private {
		return keptPrivate + digest.Hex()
	}
	return keptPublic + digest.Hex()
}

// blobs records the digests of all blobs in an image.
func (r *record) blobs(image manifest.Digest, into map[manifest.Digest]bool) {
	into[image] = true
	into[sha256.Sum256(r.Manifest)] = true
	document, err := manifest.Parse(r.Manifest)
	if err != nil {
		return
	}

	into[document.Config.Digest] = true
	for _, l := range document.Layers {
		into[l.Digest] = true
	}
}

// pruneKept removes cached blobs that no image uses.
func (s *Store) pruneKept(needed map[manifest.Digest]bool) {
	directory := filepath.Join(s.directory, KeptName)
	entries, _ := os.ReadDir(directory)
	for _, entry := range entries {
		_, name, _ := strings.Cut(entry.Name(), "-")
		if digest, err := manifest.ParseHex(name); err != nil || !needed[digest] {
			_ = os.Remove(filepath.Join(directory, entry.Name()))
		}
	}
}

// keepLoaded copies the blobs of a loaded image out of its archive, so that other cells can fetch them.
func (s *Store) keepLoaded(from Source, image manifest.Digest, r *record) error {
	blobs := map[manifest.Digest]bool{}
	r.blobs(image, blobs)
	for digest := range blobs {
		if err := s.keepBlob(from, digest); err != nil {
			return fmt.Errorf("store blob %s for other hosts: %w", digest, err)
		}
	}
	return nil
}

func (s *Store) keepBlob(from Source, digest manifest.Digest) error {
	path := filepath.Join(s.directory, KeptName, KeptLoaded+digest.Hex())
	if _, err := os.Lstat(path); err == nil {
		return nil
	}
	if err := s.room(); err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}

	in, err := from.Open(digest)
	if err != nil {
		return err
	}
	defer in.Close()

	out, err := os.CreateTemp(filepath.Dir(path), KeptLoaded+"new")
	if err != nil {
		return err
	}
	defer os.Remove(out.Name())

	hash := sha256.New()
	_, err = io.Copy(io.MultiWriter(out, hash), io.LimitReader(in, manifest.LayerSizeMax))
	if err := errors.Join(err, out.Sync(), out.Close()); err != nil {
		return err
	}
	if manifest.Digest(hash.Sum(nil)) != digest {
		return refuse("the content does not match the digest")
	}

	return os.Rename(out.Name(), path)
}
