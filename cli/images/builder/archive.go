package builder

import (
	"archive/tar"
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"colloid.net/internal/imagearchive"
)

// Image is the image in an archive from Save.
type Image struct {
	Config Blob
	Layers []Blob // lowest first
}

// Blob is a file of the archive. It is also its OCI descriptor.
type Blob struct {
	MediaType string `json:"mediaType"`
	Digest    string `json:"digest"` // sha256:HEX
	Size      int64  `json:"size"`

	content *io.SectionReader
}

// Media types of the OCI image specification.
const (
	typeManifest = "application/vnd.oci.image.manifest.v1+json"
	typeConfig   = "application/vnd.oci.image.config.v1+json"
	typeLayer    = "application/vnd.oci.image.layer.v1.tar"
)

// ReadArchive reads and hashes the only image of an archive. The image keeps reading from it.
func ReadArchive(archive *io.SectionReader) (*Image, error) {
	files, err := imagearchive.Read(archive, archive.Size())
	if err != nil {
		return nil, err
	}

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
			return nil, err
		}

		blob, err := newBlob(layerType(content), content)
		if err != nil {
			return nil, err
		}

		blobs = append(blobs, blob)
	}

	image := &Image{Layers: blobs[:len(blobs)-1], Config: blobs[len(blobs)-1]}
	image.Config.MediaType = typeConfig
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
		return typeLayer + "+gzip"
	case bytes.Equal(magic, []byte{0x28, 0xb5, 0x2f, 0xfd}):
		return typeLayer + "+zstd"
	}

	return typeLayer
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

// document returns a blob with the JSON encoding of a map, which is deterministic.
func document(mediaType string, fields map[string]any) Blob {
	text, _ := json.Marshal(fields) // the callers pass only strings, numbers and blobs
	blob, _ := newBlob(mediaType, io.NewSectionReader(bytes.NewReader(text), 0, int64(len(text))))
	return blob
}

// Manifest returns the image's manifest. Its digest identifies the image in the cluster.
func (i *Image) Manifest() Blob {
	return document(typeManifest, map[string]any{
		"schemaVersion": 2, "mediaType": typeManifest, "config": i.Config, "layers": i.Layers,
	})
}

// WriteLayout writes an OCI layout that names the image, and holds only the layers whose digests are listed.
func (i *Image) WriteLayout(to io.Writer, name string, layers []string) error {
	manifest := i.Manifest()
	entry := map[string]any{
		"mediaType": manifest.MediaType, "digest": manifest.Digest, "size": manifest.Size,
		"annotations": map[string]string{"org.opencontainers.image.ref.name": name},
	}

	files := map[string]Blob{
		"oci-layout": document("", map[string]any{"imageLayoutVersion": "1.0.0"}),
		"index.json": document("", map[string]any{"schemaVersion": 2, "manifests": []any{entry}}),
	}

	wanted := slices.DeleteFunc(slices.Clone(i.Layers), func(b Blob) bool { return !slices.Contains(layers, b.Digest) })
	for _, blob := range append(wanted, manifest, i.Config) {
		files["blobs/"+strings.Replace(blob.Digest, ":", "/", 1)] = blob
	}

	archive := tar.NewWriter(to)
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
