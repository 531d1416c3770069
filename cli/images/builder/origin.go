package builder

import (
	"io"
	"slices"
	"strings"

	ocispec "github.com/opencontainers/image-spec/specs-go/v1"

	"colloid.net/internal/imagearchive"
)

// sourceAnnotation is followed by a registry's host, without its port. The value lists repositories there, separated by commas.
// containerd's store sets it when it pulls or pushes an image.
const sourceAnnotation = "containerd.io/distribution.source."

// Contents describes an archive from Save, without reading its layers.
type Contents struct {
	// Root is the digest of the image's index or manifest. Docker's classic store makes one up, and before Docker 25 it is "".
	Root string

	annotations map[string]string
	files       *imagearchive.Index
}

// ReadContents reads the list of an archive's files.
func ReadContents(archive *io.SectionReader) (Contents, error) {
	files, err := imagearchive.Read(archive, archive.Size())
	if err != nil || !files.Has(ocispec.ImageIndexFile) {
		return Contents{files: files}, err
	}

	var index ocispec.Index
	if _, err := files.Document(ocispec.ImageIndexFile, &index); err != nil || len(index.Manifests) == 0 {
		return Contents{files: files}, err
	}

	root := index.Manifests[0]
	return Contents{Root: root.Digest.String(), annotations: root.Annotations, files: files}, nil
}

// Has reports whether a blob, such as the manifest for one platform, is a part of the image.
func (c Contents) Has(digest string) bool { return c.files.Has(blobPath(digest)) }

// CameFrom reports whether containerd's store has seen Root in a repository. host has no port.
func (c Contents) CameFrom(host, repository string) bool {
	return slices.Contains(strings.Split(c.annotations[sourceAnnotation+host], ","), repository)
}

func blobPath(digest string) string { return "blobs/" + strings.Replace(digest, ":", "/", 1) }
