package image

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"time"

	"colloid.net/internal/imagearchive"
	"colloid.net/internal/safepath"
	"colloid.net/runnerd/image/manifest"
	"colloid.net/runnerd/image/store"
)

const (
	// pushedName is the directory with this host's copies of pushed images. It has their blobs, named by digest. They
	// are not unpacked, so a host can keep an image that it cannot run, and removing a local image leaves them alone.
	pushedName = "pushed"
	// partialSuffix marks a blob that is not complete, or not verified.
	partialSuffix = ".partial"
	// verifyInterval is how often a blob is compared with its digest.
	verifyInterval = 24 * time.Hour
)

// Copies maintains this host's copies of pushed images. It is not safe for concurrent use.
type Copies struct {
	client   *Client
	verified map[Digest]time.Time
}

// Copies returns the copies in the client's directory.
func (c *Client) Copies() *Copies { return &Copies{client: c, verified: map[Digest]time.Time{}} }

func (c *Client) pushedPath(digest Digest) string {
	return filepath.Join(c.options.Directory, pushedName, digest.Hex())
}

// Keep completes the copy of an image or module from what was loaded on this host and, with fetch, from other cells. It
// replaces damaged blobs. After an error, the next call resumes the transfer.
func (c *Copies) Keep(ctx context.Context, image Digest, fetch bool) error {
	counter := c.client.meter.begin(image)
	defer counter.end()

	ensure := func(blob imagearchive.Blob) error {
		switch {
		case c.isIntact(blob.Digest) || c.adopt(blob.Digest):
			return nil
		case !fetch:
			return ErrAbsent
		}
		return c.obtain(ctx, image, blob, counter)
	}

	blobs, err := imagearchive.Walk(image, func(blob imagearchive.Blob) (io.ReadCloser, error) {
		if err := ensure(blob); err != nil {
			return nil, err
		}
		return c.open(blob)
	})
	if err != nil {
		return err
	}

	var missing int64
	for _, blob := range blobs {
		if fetch && !c.isIntact(blob.Digest) {
			missing += blob.Size
		}
	}
	counter.expect(missing)

	for _, blob := range blobs {
		if err := ensure(blob); err != nil {
			return err
		}
	}

	return safepath.SyncDirectory(filepath.Dir(c.client.pushedPath(image)))
}

func (c *Copies) open(blob imagearchive.Blob) (io.ReadCloser, error) {
	return os.Open(c.client.pushedPath(blob.Digest))
}

// isIntact reports whether a blob is stored. It removes one that does not match its digest.
func (c *Copies) isIntact(digest Digest) bool {
	path := c.client.pushedPath(digest)
	if _, err := os.Lstat(path); err != nil {
		return false
	}
	if time.Since(c.verified[digest]) < verifyInterval {
		return true
	}

	err := verifyFile(path, digest)
	if errors.Is(err, errMismatch) {
		slog.Warn("removing a damaged blob of a pushed image", "blob", digest)
		_ = os.Remove(path)
	}
	if err == nil {
		c.verified[digest] = time.Now()
	}
	return err == nil
}

var errMismatch = errors.New("the content does not match its digest")

func verifyFile(path string, digest Digest) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()

	hash := sha256.New()
	if _, err := io.Copy(hash, file); err != nil {
		return err
	}
	if Digest(hash.Sum(nil)) != digest {
		return errMismatch
	}

	return file.Sync()
}

// adopt links a blob that was loaded on this host, and reports whether there is an intact one.
func (c *Copies) adopt(digest Digest) bool {
	source := c.client.loadedPath(digest)
	if source == "" {
		return false
	}

	delete(c.verified, digest)
	return os.Link(source, c.client.pushedPath(digest)) == nil && c.isIntact(digest)
}

// obtain stores a missing blob. A host often pulls the image at the same time, so obtain takes the blob's lock as a pull does.
// Whichever of the two comes second finds the blob on this host.
func (c *Copies) obtain(ctx context.Context, image Digest, blob imagearchive.Blob, counter io.Writer) (err error) {
	user := &imageBlobs{client: c.client}
	defer func() {
		user.passOn()

		c.client.mutex.Lock()
		defer c.client.mutex.Unlock()
		if _, isLast := c.client.letGo(blob.Digest); isLast && err == nil {
			_ = os.Remove(c.client.blobPath(blob.Digest)) // a pull leaves this to the last user
		}
	}()

	use, err := user.lock(ctx, blob.Digest)
	if err != nil {
		return err
	}

	// Other cells may read every copy, so a blob that may have needed credentials is no source.
	sources := []string{c.client.keptPath(blob.Digest, false)}
	if use.opened && !use.private {
		sources = append(sources, c.client.blobPath(blob.Digest))
	}
	for _, source := range sources {
		if c.copyPulled(source, blob.Digest, counter) == nil {
			return nil
		}
	}

	return c.fetch(ctx, image, blob, counter)
}

// copyPulled stores a blob from a file of a pull. It makes no link, because a fetcher may still be able to change that file.
func (c *Copies) copyPulled(source string, digest Digest, counter io.Writer) error {
	if err := verifyFile(source, digest); err != nil { // an incomplete file must not replace a partial download
		return err
	}

	path := c.client.pushedPath(digest)
	partial, err := os.OpenFile(path+partialSuffix, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	defer partial.Close()

	if err := c.client.copyBlob(io.MultiWriter(partial, counter), source); err != nil {
		return err
	}
	return c.complete(digest)
}

// copyBlob writes the contents of a file to another file, if the disk has the space.
func (c *Client) copyBlob(to io.Writer, source string) error {
	file, err := os.Open(source)
	if err != nil {
		return err
	}
	defer file.Close()

	info, err := file.Stat()
	if err != nil {
		return err
	}
	if err := store.CheckSpace(c.options.Directory, c.floor, uint64(info.Size())); err != nil {
		return err
	}

	_, err = io.CopyN(to, file, info.Size())
	return err
}

// complete turns a partial file into the stored blob, or empties it if it does not match the digest.
func (c *Copies) complete(digest Digest) error {
	path := c.client.pushedPath(digest)
	if err := verifyFile(path+partialSuffix, digest); err != nil {
		_ = os.Truncate(path+partialSuffix, 0)
		return err
	}

	c.verified[digest] = time.Now()
	return os.Rename(path+partialSuffix, path)
}

// fetch gets a blob from other cells. It keeps what a cell has sent before it stalled.
func (c *Copies) fetch(ctx context.Context, image Digest, blob imagearchive.Blob, counter io.Writer) error {
	if c.client.options.Peers == nil {
		return ErrAlone
	}

	path := c.client.pushedPath(blob.Digest)
	partial, err := os.OpenFile(path+partialSuffix, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer partial.Close()

	limit := min(cmp.Or(blob.Size, executableSizeMax), manifest.LayerSizeMax)
	var failed []uint64
	for range loadedTries {
		offset, _ := partial.Seek(0, io.SeekEnd)
		socket, cell, askErr := c.client.options.Peers.Blob(ctx, image, blob.Digest, offset, failed)
		if askErr != nil {
			err = cmp.Or(err, askErr)
			break
		}
		failed = append(failed, cell)

		err = c.client.receive(ctx, socket, io.MultiWriter(partial, counter), limit-offset)
		size, _ := partial.Seek(0, io.SeekEnd)
		if err != nil || size < blob.Size {
			err = fmt.Errorf("transfer from %s: %w", cellName(cell), cmp.Or(err, io.ErrUnexpectedEOF))
			continue
		}

		err = c.complete(blob.Digest)
		if err == nil {
			return nil
		}
	}

	// Without a declared size, a cell may have sent more than the blob has, and no other would resume from there.
	if blob.Size == 0 {
		_ = os.Remove(partial.Name())
	}
	return err
}

// Describe returns the digest, the size and the age of a copy, if this host has one.
func (c *Copies) Describe(digest Digest) (described Image, exists bool) {
	info, err := os.Lstat(c.client.pushedPath(digest))
	if err != nil {
		return Image{}, false
	}

	described = Image{Digest: digest, Size: info.Size(), StoredAt: info.ModTime()}
	blobs, _ := imagearchive.Walk(digest, c.open) // an incomplete copy counts with the blobs that are known
	for _, blob := range blobs {
		described.Size += blob.Size
	}
	return described, true
}

// RemoveOthers removes the blobs that none of the images has.
func (c *Copies) RemoveOthers(images []Digest) {
	used := map[Digest]bool{}
	for _, image := range images {
		blobs, err := imagearchive.Walk(image, c.open)
		if _, failed := errors.AsType[*fs.PathError](err); failed && !errors.Is(err, fs.ErrNotExist) {
			return // any blob may belong to the manifest that could not be read
		}

		for _, blob := range blobs {
			used[blob.Digest] = true
		}
	}

	directory := filepath.Join(c.client.options.Directory, pushedName)
	entries, _ := os.ReadDir(directory)
	for _, entry := range entries {
		digest, _ := manifest.ParseHex(strings.TrimSuffix(entry.Name(), partialSuffix))
		if !used[digest] {
			_ = os.Remove(filepath.Join(directory, entry.Name()))
			delete(c.verified, digest)
		}
	}
}

// loadedPath returns the file of a blob, module or executable that was loaded on this host, or "".
func (c *Client) loadedPath(digest Digest) string {
	blob := filepath.Join(c.options.Directory, store.KeptName, store.KeptLoaded+digest.Hex())
	if _, err := os.Lstat(blob); err == nil {
		return blob
	}
	if info, err := os.Lstat(c.modulePath(digest)); err == nil && info.Mode() == loadedMode {
		return c.modulePath(digest)
	}

	return ""
}
