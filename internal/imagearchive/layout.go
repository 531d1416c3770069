package imagearchive

import (
	"archive/tar"
	"encoding/json"

	ocispec "github.com/opencontainers/image-spec/specs-go/v1"
)

// BeginLayout writes the files with which an OCI image layout names its only image. The caller adds the blobs.
func BeginLayout(archive *tar.Writer, name string, manifest ocispec.Descriptor) error {
	layout := ocispec.ImageLayout{Version: ocispec.ImageLayoutVersion}
	if err := writeDocument(archive, ocispec.ImageLayoutFile, layout); err != nil {
		return err
	}

	manifest.Annotations = map[string]string{ocispec.AnnotationRefName: name}
	index := ocispec.Index{SchemaVersion: 2, Manifests: []ocispec.Descriptor{manifest}}
	return writeDocument(archive, ocispec.ImageIndexFile, index)
}

func writeDocument(archive *tar.Writer, name string, document any) error {
	text, err := json.Marshal(document)
	if err != nil {
		return err
	}
	if err := archive.WriteHeader(&tar.Header{Name: name, Size: int64(len(text)), Mode: 0o644}); err != nil {
		return err
	}

	_, err = archive.Write(text)
	return err
}
