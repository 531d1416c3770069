package imagearchive

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"
)

// Limits of the documents that Walk reads.
const (
	manifestSizeMax = 4 << 20
	childrenMax     = 256
)

// Blob names a part of an image by its SHA-256.
type Blob struct {
	Digest [32]byte
	Size   int64 // in bytes, as its manifest declares it; 0 for the blob that names the image
}

// UnmarshalJSON reads an OCI descriptor.
func (b *Blob) UnmarshalJSON(text []byte) error {
	var descriptor struct {
		Digest string
		Size   int64
	}
	if err := json.Unmarshal(text, &descriptor); err != nil {
		return err
	}

	digest, err := hex.DecodeString(strings.TrimPrefix(descriptor.Digest, "sha256:"))
	if err != nil || len(digest) != len(b.Digest) || descriptor.Size < 0 {
		return fmt.Errorf("invalid descriptor of blob %.80q", descriptor.Digest)
	}

	*b = Blob{Digest: [32]byte(digest), Size: descriptor.Size}
	return nil
}

// IsProgram reports whether a blob that begins with these bytes is a Wasm module or an executable, and not a manifest.
func IsProgram(start []byte) bool {
	return bytes.HasPrefix(start, []byte("\x00asm")) || bytes.HasPrefix(start, []byte("\x7fELF"))
}

// Walk returns the distinct blobs of a pushed image, beginning with the one that names it. A module or an executable has
// no others. It calls open only for that blob and for manifests, and verifies what it parses.
//
// A cell keeps only one platform of an index, so Walk follows the first manifest that it can read.
func Walk(image [32]byte, open func(Blob) (io.ReadCloser, error)) ([]Blob, error) {
	blobs := []Blob{{Digest: image}}
	d, err := readManifest(blobs[0], open)
	if err != nil {
		return nil, err
	}

	for _, platform := range d.Manifests {
		d, err = readManifest(platform, open)
		if err == nil {
			blobs = append(blobs, platform)
			break
		}
	}
	if err != nil || d.Config == nil {
		return blobs, err
	}

	for _, blob := range append(d.Layers, *d.Config) {
		if !slices.Contains(blobs, blob) {
			blobs = append(blobs, blob)
		}
	}

	return blobs, nil
}

// manifestOrIndex has the fields by which the two OCI documents refer to other blobs.
type manifestOrIndex struct {
	Manifests []Blob
	Config    *Blob
	Layers    []Blob
}

func readManifest(blob Blob, open func(Blob) (io.ReadCloser, error)) (d manifestOrIndex, err error) {
	content, err := open(blob)
	if err != nil {
		return d, err
	}
	defer content.Close()

	reader := bufio.NewReader(io.LimitReader(content, manifestSizeMax))
	start, err := reader.Peek(4)
	if err != nil || IsProgram(start) {
		return d, err
	}

	text, err := io.ReadAll(reader)
	if err != nil {
		return d, err
	}
	if sha256.Sum256(text) != blob.Digest {
		return d, fmt.Errorf("manifest sha256:%x does not match its digest", blob.Digest)
	}

	err = json.Unmarshal(text, &d)
	if err == nil && len(d.Manifests)+len(d.Layers) > childrenMax {
		err = fmt.Errorf("manifest sha256:%x names more than %d blobs", blob.Digest, childrenMax)
	}
	return d, err
}
