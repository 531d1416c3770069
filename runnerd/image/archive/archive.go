// Package archive reads images from an OCI layout tarball or a `docker save` archive.
//
// Open reads only the headers. Blobs are read in place, and the importer verifies their digests. Archives are limited by
// ImagesMax, NamesMax and the limits of package imagearchive.
package archive

import (
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	ocispec "github.com/opencontainers/image-spec/specs-go/v1"

	"colloid.net/internal/imagearchive"
	"colloid.net/runnerd/image/manifest"
)

// Archive limits.
const (
	ImagesMax = 256
	NamesMax  = 64       // per image
	madeMax   = 64 << 20 // bytes of documents that are kept in memory
)

// Image is one image of an archive.
type Image struct {
	References []string // empty if unnamed
	Digest     manifest.Digest
}

// add records an image, or adds names to a known one.
func (a *Archive) add(digest manifest.Digest, names ...string) error {
	at := slices.IndexFunc(a.Images, func(i Image) bool { return i.Digest == digest })
	if at < 0 {
		at = len(a.Images)
		a.Images = append(a.Images, Image{Digest: digest})
	}

	image := &a.Images[at]
	for _, name := range names {
		if validReference(name) && !slices.Contains(image.References, name) {
			image.References = append(image.References, name)
		}
	}

	if len(image.References) > NamesMax {
		return fmt.Errorf("image %s has %d names, expected at most %d", digest, len(image.References), NamesMax)
	}

	return nil
}

// Archive is an indexed archive file. Only its Open method is safe for concurrent use.
type Archive struct {
	Images []Image

	files  *imagearchive.Index
	layers map[manifest.Digest]string // file names of the layers of docker save
	made   map[manifest.Digest][]byte // manifests that docker save does not write
}

// Open reads the index of a regular file.
func Open(file *os.File) (*Archive, error) {
	info, err := file.Stat()
	if err != nil {
		return nil, err
	}
	if !info.Mode().IsRegular() {
		return nil, errors.New("the archive is not a regular file: save it to a file first")
	}
	return Read(file, info.Size())
}

// Close releases the archive. It does not close the underlying file.
func (*Archive) Close() {}

// Read is like Open for an io.ReaderAt.
func Read(file io.ReaderAt, size int64) (*Archive, error) {
	files, err := imagearchive.Read(file, size)
	if err != nil {
		return nil, err
	}

	a := &Archive{files: files, layers: map[manifest.Digest]string{}, made: map[manifest.Digest][]byte{}}
	layout, docker := files.Has("oci-layout"), files.Has("manifest.json")
	switch {
	case layout:
		err = a.readLayout()
		if docker && (err != nil || len(a.Images) == 0) {
			a.Images = nil
			err = a.readDocker()
		}
	case docker:
		err = a.readDocker()
	default:
		err = errors.New("the archive is neither an OCI layout (no oci-layout) nor a docker archive (no manifest.json)")
	}

	if err == nil && len(a.Images) == 0 {
		err = errors.New("there is no image in the archive")
	}

	return a, err
}

// Open returns the content of a blob.
func (a *Archive) Open(digest manifest.Digest) (io.ReadCloser, error) {
	if text, ok := a.made[digest]; ok {
		return io.NopCloser(strings.NewReader(string(text))), nil
	}

	blob, err := a.files.Open(cmp.Or(a.layers[digest], fmt.Sprintf("blobs/sha256/%x", digest[:])))
	if err != nil {
		return nil, fmt.Errorf("the archive lacks blob %s", digest)
	}
	return io.NopCloser(blob), nil
}

// Annotations that may hold an image's name, in order of preference.
var nameAnnotations = []string{"io.containerd.image.name", ocispec.AnnotationRefName}

func (a *Archive) readLayout() error {
	var index struct {
		Manifests []struct {
			Digest      manifest.Digest   `json:"digest"`
			Annotations map[string]string `json:"annotations"`
		} `json:"manifests"`
	}
	if _, err := a.files.Document(ocispec.ImageIndexFile, &index); err != nil {
		return err
	}
	if len(index.Manifests) > ImagesMax {
		return fmt.Errorf("the archive has %d images, expected at most %d", len(index.Manifests), ImagesMax)
	}

	for _, m := range index.Manifests {
		name := ""
		for _, annotation := range nameAnnotations {
			if text := m.Annotations[annotation]; name == "" && validReference(text) {
				name = text
			}
		}

		if err := a.add(m.Digest, name); err != nil {
			return err
		}
	}

	return nil
}

// validReference reports whether name is safe to print and store.
func validReference(name string) bool {
	if name == "" || len(name) > 255 {
		return false
	}

	for _, r := range []byte(name) {
		visible := ' ' < r && r < 0x7f
		if !visible || r == '"' || r == '\\' {
			return false
		}
	}

	return true
}

// readDocker synthesizes a manifest for each image, because docker save writes none. The manifest, and so the digest,
// is deterministic.
func (a *Archive) readDocker() error {
	list, err := a.files.DockerImages()
	if err != nil {
		return err
	}
	if len(list) > ImagesMax {
		return fmt.Errorf("the archive has %d images, expected at most %d", len(list), ImagesMax)
	}

	kept := 0
	for _, entry := range list {
		if kept > madeMax {
			return fmt.Errorf("the image configurations in the archive exceed %d bytes", madeMax)
		}

		config, err := a.files.Document(entry.Config, nil)
		if err != nil {
			return err
		}

		kept += len(config)
		if len(entry.Layers) > manifest.LayersMax {
			return fmt.Errorf("an image of the archive has %d layers, expected at most %d", len(entry.Layers),
				manifest.LayersMax)
		}

		made := rawManifest{SchemaVersion: 2, MediaType: manifest.TypeManifest,
			Config: a.keep(manifest.TypeConfig, config)}
		for _, name := range entry.Layers {
			descriptor, err := a.layer(name)
			if err != nil {
				return err
			}
			made.Layers = append(made.Layers, descriptor)
		}

		text, err := json.Marshal(made)
		if err != nil {
			return err
		}
		if err := a.add(a.keep(manifest.TypeManifest, text).Digest, entry.RepoTags...); err != nil {
			return err
		}
	}

	return nil
}

type rawManifest struct {
	SchemaVersion int                   `json:"schemaVersion"`
	MediaType     string                `json:"mediaType"`
	Config        manifest.Descriptor   `json:"config"`
	Layers        []manifest.Descriptor `json:"layers"`
}

func (a *Archive) keep(mediaType string, text []byte) manifest.Descriptor {
	digest := manifest.Digest(sha256.Sum256(text))
	a.made[digest] = text
	return manifest.Descriptor{MediaType: mediaType, Digest: digest, Size: int64(len(text))}
}

func (a *Archive) layer(name string) (manifest.Descriptor, error) {
	file, err := a.files.Open(name)
	if err != nil {
		return manifest.Descriptor{}, err
	}

	hash := sha256.New()
	if _, err := io.Copy(hash, file); err != nil {
		return manifest.Descriptor{}, err
	}

	digest := manifest.Digest(hash.Sum(nil))
	a.layers[digest] = name
	return manifest.Descriptor{MediaType: manifest.TypeLayer, Digest: digest, Size: file.Size()}, nil
}
