package store

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"go.podman.io/storage/pkg/archive"
	"go.podman.io/storage/pkg/chrootarchive"
	"golang.org/x/sys/unix"

	"colloid.net/internal/safepath"
	"colloid.net/runnerd/image/layer"
	"colloid.net/runnerd/image/manifest"
	"colloid.net/runnerd/image/registry"
)

// Source provides the blobs of an image, from a directory or an archive.
type Source interface {
	Open(manifest.Digest) (io.ReadCloser, error)
}

// Blobs is a directory of downloaded blobs, named by digest.
type Blobs string

// BlobName returns the file of a blob.
func BlobName(digest manifest.Digest) string { return "sha256-" + digest.Hex() }

// Open opens a blob.
func (b Blobs) Open(digest manifest.Digest) (io.ReadCloser, error) {
	return os.OpenFile(filepath.Join(string(b), BlobName(digest)), os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
}

// ImportSpec identifies an image to import and its metadata.
type ImportSpec struct {
	References   []string
	Digest       manifest.Digest // digest of an index or a manifest
	Architecture string
	Loaded       bool
	Prefetch     bool // prefetch: lowest priority, aborted if another import is waiting
}

// Progress is called when a layer begins and while it is unpacked.
type Progress func(layer, layers int, bytes int64)

// Import verifies and unpacks an image. Invalid content is a permanent error and leaves nothing behind.
func (s *Store) Import(from Source, wanted ImportSpec, progress Progress) (Image, manifest.Config, error) {
	if wanted.Prefetch {
		return s.importPrefetch(from, wanted, progress)
	}
	defer s.beginImport()()
	return s.importHeld(from, wanted, progress)
}

// importHeld is like Import with the lock already held.
func (s *Store) importHeld(from Source, wanted ImportSpec, progress Progress) (Image, manifest.Config, error) {
	d, err := s.stage(from, wanted, 0, progress)
	if err != nil {
		_ = s.pruneLayers() // remove the layers unpacked before the failure
		return Image{}, manifest.Config{}, err
	}
	image, err := s.adopt(wanted, d)
	return image, d.config, err
}

// stage unpacks an image without writing its record. beside is the number of other staged images.
func (s *Store) stage(from Source, wanted ImportSpec, beside int, progress Progress) (d documents, err error) {
	if r, err := s.load(wanted.Digest); err == nil {
		d.record = *r
		d.config, _, _, err = manifest.ParseConfig(r.Config, len(r.Chain))
		if err == nil {
			return d, nil
		}
	}

	if entries, err := os.ReadDir(filepath.Join(s.directory, imagesName)); err != nil {
		return d, err
	} else if len(entries)+beside >= ImagesMax {
		return d, refuse("this host already has %d images: remove some with `colloid images prune`", len(entries))
	}

	d, err = readDocuments(from, wanted)
	if err != nil {
		return d, err
	}

	return d, s.importLayers(from, &d, wanted.Prefetch, progress)
}

// adopt commits a staged image, adding the new names to any existing ones. A loaded name moves here from other loaded
// images.
func (s *Store) adopt(wanted ImportSpec, d documents) (Image, error) {
	s.records.Lock()
	defer s.records.Unlock()

	if wanted.Loaded {
		if err := s.claim(wanted); err != nil {
			return Image{}, err
		}

		// The names under which it was pulled may since have been given to newer images.
		if !d.record.Loaded {
			d.record.References = nil
		}
		d.record.LoadedAt = time.Now().UTC()
		d.record.Replaced = false
	}

	for _, reference := range wanted.References {
		d.record.References = appendReference(d.record.References, reference)
	}

	d.record.Loaded = d.record.Loaded || wanted.Loaded
	return d.record.image(wanted.Digest), s.save(wanted.Digest, &d.record)
}

// claim removes an image's names from other loaded images.
func (s *Store) claim(wanted ImportSpec) error {
	isClaimed := func(name string) bool {
		return slices.ContainsFunc(wanted.References, func(claimed string) bool { return fullName(claimed) == fullName(name) })
	}

	entries, err := os.ReadDir(filepath.Join(s.directory, imagesName))
	for _, entry := range entries {
		digest, parseErr := manifest.ParseHex(entry.Name())
		if parseErr != nil || digest == wanted.Digest {
			continue
		}

		r, loadErr := s.load(digest)
		if loadErr != nil || !r.Loaded {
			continue
		}

		if slices.ContainsFunc(r.References, isClaimed) {
			r.References = slices.DeleteFunc(r.References, isClaimed)
			r.Replaced = len(r.References) == 0
			err = errors.Join(err, s.save(digest, r))
		}
	}

	return err
}

// fullName returns the spelling by which names are compared: "web" is also "docker.io/library/web:latest".
func fullName(name string) string {
	full, _, _, err := registry.Normalize(name)
	if err != nil {
		return name
	}
	return full
}

// documents holds the verified metadata of an image.
type documents struct {
	document *manifest.Document
	config   manifest.Config
	diffs    []manifest.Digest
	record   record
}

func readDocuments(from Source, wanted ImportSpec) (d documents, err error) {
	d.record.Manifest, err = readBlob(from, wanted.Digest)
	if err != nil {
		return d, err
	}
	d.document, err = manifest.Parse(d.record.Manifest)
	if err != nil {
		return d, refusal{err}
	}

	if len(d.document.Manifests) > 0 {
		chosen, err := d.document.Select(wanted.Architecture)
		if err != nil {
			return d, refusal{err}
		}
		d.record.Manifest, err = readBlob(from, chosen.Digest)
		if err != nil {
			return d, err
		}
		d.document, err = manifest.Parse(d.record.Manifest)
		if err != nil {
			return d, refusal{err}
		}
	}

	if len(d.document.Manifests) > 0 || d.document.Wasm {
		return d, refuse("%s is not a container image", wanted.Digest)
	}
	d.record.Config, err = readBlob(from, d.document.Config.Digest)
	if err != nil {
		return d, err
	}

	config, diffs, created, err := manifest.ParseConfig(d.record.Config, len(d.document.Layers))
	if err != nil {
		return d, refusal{err}
	}
	if config.Architecture != wanted.Architecture {
		return d, refuse("image is for %.40q, this host is %s: set arch in the workload, or build the image for "+
			"this architecture", config.Architecture, wanted.Architecture)
	}

	d.config, d.diffs = config, diffs
	d.record.Created, d.record.Architecture, d.record.Loaded = created, config.Architecture, wanted.Loaded
	return d, nil
}

// readBlob reads a document and compares its digest.
func readBlob(from Source, digest manifest.Digest) ([]byte, error) {
	file, err := from.Open(digest)
	if err != nil {
		return nil, err
	}
	defer file.Close()

	text, err := io.ReadAll(io.LimitReader(file, manifest.DocumentMax+1))
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", digest, err)
	}
	if len(text) > manifest.DocumentMax {
		return nil, refuse("%s has more than %d bytes", digest, manifest.DocumentMax)
	}
	if got := sha256.Sum256(text); got != digest {
		return nil, refuse("%s is corrupt: its content has the digest %s", digest, manifest.Digest(got))
	}

	return text, nil
}

// chain returns the chain ID of each layer.
func chain(diffs []manifest.Digest) []string {
	ids := make([]string, len(diffs))
	previous := ""
	for i, diff := range diffs {
		if i == 0 {
			previous = diff.String()
		} else {
			sum := sha256.Sum256([]byte(previous + " " + diff.String()))
			previous = "sha256:" + hex.EncodeToString(sum[:])
		}
		ids[i] = previous[len("sha256:"):]
	}

	return ids
}

// Missing reports which of an image's layers are not stored locally.
func (s *Store) Missing(diffs []manifest.Digest) []bool {
	missing := make([]bool, len(diffs))
	for i, id := range chain(diffs) {
		_, err := s.layerSize(id)
		missing[i] = err != nil
	}
	return missing
}

func (s *Store) importLayers(from Source, d *documents, ahead bool, progress Progress) error {
	d.record.Chain = chain(d.diffs)
	var staged []string
	for i, id := range d.record.Chain {
		progress(i+1, len(d.diffs), 0)
		size, err := s.layerSize(id)
		if err != nil {
			report := func(bytes int64) { progress(i+1, len(d.diffs), bytes) }
			var below []string // existing layers by final path, new ones by staging path
			for j := i - 1; j >= 0; j-- {
				below = append(below, s.layerPath(d.record.Chain[j], slices.Contains(staged, d.record.Chain[j])))
			}
			size, err = s.stageLayer(from, id, d.document.Layers[i], d.diffs[i], below, unpacking{report, ahead})
			staged = append(staged, id)
		}

		if err != nil {
			return fmt.Errorf("layer %d of %d: %w", i+1, len(d.diffs), err)
		}

		d.record.Size += size
	}

	return s.adoptLayers(staged)
}

// adoptLayers syncs staged layers and then renames them, so that a named layer is complete even after a power failure.
func (s *Store) adoptLayers(staged []string) error {
	if len(staged) == 0 {
		return nil
	}

	layers := filepath.Join(s.directory, layersName)
	if err := syncFileSystem(layers); err != nil {
		return err
	}

	for _, id := range staged {
		if err := os.Rename(filepath.Join(layers, stagePrefix+id), filepath.Join(layers, id)); err != nil {
			return err
		}
	}

	return safepath.SyncDirectory(layers)
}

// Names in and around the directory of a layer.
const (
	stagePrefix = "stage-" // a layer being created or removed
	diffName    = "diff"   // the content
	sizeName    = "size"   // total size of the layer's files
)

// layerPath returns the content directory of a layer, which may be staged.
func (s *Store) layerPath(id string, staged bool) string {
	if staged {
		id = stagePrefix + id
	}
	return filepath.Join(s.directory, layersName, id, diffName)
}

// layerSize returns the size of a stored layer.
func (s *Store) layerSize(id string) (int64, error) {
	text, err := os.ReadFile(filepath.Join(s.directory, layersName, id, sizeName))
	if err != nil {
		return 0, err
	}
	return parseSize(text)
}

func parseSize(text []byte) (int64, error) {
	size, err := strconv.ParseUint(string(text), 10, 63)
	return int64(size), err
}

// stageLayer unpacks a layer into a staging directory. below lists the lower layers, highest first. On failure, the
// caller cleans up.
func (s *Store) stageLayer(from Source, id string, descriptor manifest.Descriptor, diff manifest.Digest, below []string,
	how unpacking,
) (size int64, err error) {
	if err := errors.Join(s.room(), s.checkPreempted(how.ahead)); err != nil {
		return 0, err
	}

	blob, err := from.Open(descriptor.Digest)
	if err != nil {
		return 0, err
	}
	defer blob.Close()

	stage := filepath.Join(s.directory, layersName, stagePrefix+id)
	if err := os.RemoveAll(stage); err != nil {
		return 0, err
	}
	if err := os.MkdirAll(filepath.Join(stage, diffName), 0o755); err != nil {
		return 0, err
	}
	if err := os.Chmod(filepath.Join(stage, diffName), 0o755); err != nil { // regardless of the umask
		return 0, err
	}

	result, err := s.unpack(filepath.Join(stage, diffName), blob, descriptor, diff, how)
	if err == nil && result.Whiteouts > 0 {
		err = removeIdleWhiteouts(filepath.Join(stage, diffName), below)
	}
	if err != nil {
		return 0, err
	}

	size = result.Bytes
	return size, os.WriteFile(filepath.Join(stage, sizeName), strconv.AppendInt(nil, size, 10), 0o600)
}

// unpack pipes the filtered layer to the library's chrooted unpacker.
func (s *Store) unpack(directory string, blob io.Reader, descriptor manifest.Descriptor, diff manifest.Digest,
	how unpacking,
) (result layer.Result, err error) {
	reader, writer := io.Pipe()
	filtered := make(chan error, 1)
	nice := threadNice() // reflects any promotion

	go func() {
		var err error
		if how.ahead {
			lowerThread(nice)
		}
		result, err = s.filter(writer, blob, descriptor, diff, how)
		writer.CloseWithError(err) // nil: end of file
		filtered <- err
	}()

	err = chrootarchive.UntarUncompressed(reader, directory, &archive.TarOptions{
		WhiteoutFormat: archive.OverlayWhiteoutFormat,
	})
	unpacked := errors.New("the layer could not be unpacked")
	if err == nil {
		unpacked = io.EOF
		_, _ = io.Copy(io.Discard, reader) // drain the archive's trailer
	}

	reader.CloseWithError(errors.Join(errUnpack, unpacked))
	if cause := <-filtered; cause != nil && !errors.Is(cause, errUnpack) {
		return layer.Result{}, cause // the filter's error is the root cause
	}
	if err != nil {
		return layer.Result{}, fmt.Errorf("cannot unpack: %w", err)
	}

	return result, nil
}

func (s *Store) filter(out io.Writer, blob io.Reader, descriptor manifest.Descriptor, diff manifest.Digest,
	how unpacking,
) (layer.Result, error) {
	var noRoom error
	limits := layer.Limits{CheckSpace: func() error {
		noRoom = s.room()
		if noRoom == nil {
			noRoom = s.checkPreempted(how.ahead)
		}
		return noRoom
	}}

	source := &io.LimitedReader{R: &counter{in: blob, report: how.progress}, N: descriptor.Size + 1}
	result, err := layer.Filter(out, source, limits)
	switch {
	case noRoom != nil:
		return result, noRoom
	case errors.Is(err, errUnpack):
		return result, err
	case err != nil:
		return result, refusal{err}
	case source.N == 0:
		return result, refuse("blob has more than the %d bytes declared in the manifest", descriptor.Size)
	case result.Blob != descriptor.Digest:
		return result, refuse("blob has digest %s, but the manifest says %s", manifest.Digest(result.Blob), descriptor.Digest)
	case result.Diff != diff:
		return result, refuse("content has digest %s, but the configuration says %s", manifest.Digest(result.Diff), diff)
	}

	return result, nil
}

var errUnpack = errors.New("cannot unpack layer")

// reportEvery is how often a counter reports, in bytes.
const reportEvery = 4 << 20

type counter struct {
	in           io.Reader
	report       func(int64)
	bytes, asked int64
}

func (c *counter) Read(p []byte) (int, error) {
	n, err := c.in.Read(p)
	c.bytes += int64(n)
	if c.bytes-c.asked >= reportEvery {
		c.asked = c.bytes
		c.report(c.bytes)
	}
	return n, err
}
