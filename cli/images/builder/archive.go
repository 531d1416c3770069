package builder

import (
	"archive/tar"
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"

	digest "github.com/opencontainers/go-digest"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"

	"colloid.net/internal/imagearchive"
)

// ErrIncomplete is the error for an archive that lacks a part of its image. containerd's store does not download a layer that it has
// unpacked for another image. If the two images compress that layer differently, it can run both, but save only the first.
var ErrIncomplete = errors.New("the image was saved without some of its layers")

// Image is the image in an archive from Save.
type Image struct {
	Contents
	Config Blob
	Layers []Blob // lowest first
}

// Blob is a file of the archive.
type Blob struct {
	MediaType string
	Digest    string // sha256:HEX
	Size      int64

	content *io.SectionReader
}

func (b Blob) descriptor() ocispec.Descriptor {
	return ocispec.Descriptor{MediaType: b.MediaType, Digest: digest.Digest(b.Digest), Size: b.Size}
}

// ReadArchive reads and hashes the only image of an archive. The image keeps reading from it.
func ReadArchive(archive *io.SectionReader) (*Image, error) {
	contents, err := ReadContents(archive)
	if err != nil {
		return nil, err
	}

	files := contents.files
	images, err := files.DockerImages()
	if err != nil {
		return nil, err
	}
	if len(images) != 1 {
		return nil, fmt.Errorf("the name matches %d images: add a tag", len(images))
	}

	var blobs []Blob
	for _, name := range append(images[0].Layers, images[0].Config) {
		content, err := files.Open(name)
		if err != nil {
			return nil, ErrIncomplete
		}

		blob, err := newBlob(layerType(content), content)
		if err != nil {
			return nil, err
		}

		blobs = append(blobs, blob)
	}

	image := &Image{Contents: contents, Layers: blobs[:len(blobs)-1], Config: blobs[len(blobs)-1]}
	image.Config.MediaType = ocispec.MediaTypeImageConfig
	return image, nil
}

// Describe returns the architecture and the sorted VOLUMEs in the image's configuration.
func (i *Image) Describe() (architecture string, volumes []string, err error) {
	var file struct {
		Architecture string
		Config       struct{ Volumes map[string]struct{} }
	}
	err = json.NewDecoder(io.NewSectionReader(i.Config.content, 0, i.Config.Size)).Decode(&file)
	return file.Architecture, slices.Sorted(maps.Keys(file.Config.Volumes)), err
}

// layerType returns a layer's media type. With the containerd store, Docker saves layers compressed.
func layerType(content io.ReaderAt) string {
	magic := make([]byte, 4)
	_, _ = content.ReadAt(magic, 0) // a shorter file matches neither
	switch {
	case bytes.HasPrefix(magic, []byte{0x1f, 0x8b}):
		return ocispec.MediaTypeImageLayerGzip
	case bytes.Equal(magic, []byte{0x28, 0xb5, 0x2f, 0xfd}):
		return ocispec.MediaTypeImageLayerZstd
	}

	return ocispec.MediaTypeImageLayer
}

func newBlob(mediaType string, content *io.SectionReader) (Blob, error) {
	blob := Blob{MediaType: mediaType, Size: content.Size(), content: content}
	hash := sha256.New()
	err := blob.writeTo(hash)
	blob.Digest = fmt.Sprintf("sha256:%x", hash.Sum(nil))
	return blob, err
}

func (b Blob) writeTo(w io.Writer) error {
	_, err := io.CopyN(w, io.NewSectionReader(b.content, 0, b.Size), b.Size)
	return err
}

// Manifest returns the image's manifest. Its digest identifies the image in the cluster.
func (i *Image) Manifest() Blob {
	manifest := ocispec.Manifest{
		SchemaVersion: 2,
		MediaType:     ocispec.MediaTypeImageManifest,
		Config:        i.Config.descriptor(),
	}
	for _, layer := range i.Layers {
		manifest.Layers = append(manifest.Layers, layer.descriptor())
	}

	// Neither encoding a manifest nor reading from memory can fail.
	text, _ := json.Marshal(manifest)
	blob, _ := newBlob(manifest.MediaType, io.NewSectionReader(bytes.NewReader(text), 0, int64(len(text))))
	return blob
}

// WriteLayout writes an OCI layout that names the image, and holds only the layers whose digests are listed.
func (i *Image) WriteLayout(to io.Writer, name string, layers []string) error {
	manifest := i.Manifest()
	files := map[string]Blob{}
	wanted := slices.DeleteFunc(slices.Clone(i.Layers), func(b Blob) bool { return !slices.Contains(layers, b.Digest) })
	for _, blob := range append(wanted, manifest, i.Config) {
		files[blobPath(blob.Digest)] = blob
	}

	archive := tar.NewWriter(to)
	if err := imagearchive.BeginLayout(archive, name, manifest.descriptor()); err != nil {
		return err
	}

	for _, name := range slices.Sorted(maps.Keys(files)) {
		if err := archive.WriteHeader(&tar.Header{Name: name, Size: files[name].Size, Mode: 0o644}); err != nil {
			return err
		}
		if err := files[name].writeTo(archive); err != nil {
			return err
		}
	}

	return archive.Close()
}
