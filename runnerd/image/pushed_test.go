package image

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"testing"
)

func TestCopyResumesAndIsRepaired(t *testing.T) {
	layer, config := bytes.Repeat([]byte("layer"), 1000), []byte("{}")
	document := fmt.Appendf(nil, `{"config":{"digest":"sha256:%x","size":2},"layers":[{"digest":"sha256:%x","size":5000}]}`,
		sha256.Sum256(config), sha256.Sum256(layer))
	image, layerDigest := Digest(sha256.Sum256(document)), Digest(sha256.Sum256(layer))
	blobs := map[Digest][]byte{image: document, layerDigest: layer, sha256.Sum256(config): config}

	// No transfer gets through more than 3000 bytes, so the layer arrives only if the second one resumes the first.
	flaky := func(digest Digest, offset int64, out io.Writer) error {
		rest := blobs[digest][offset:]
		_, err := out.Write(rest[:min(len(rest), 3000)])
		return err
	}
	c, err := Open(Options{Directory: t.TempDir(), Peers: &cells{list: []cell{flaky}}})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	for _, state := range []string{"missing", "damaged"} {
		copies := c.Copies()
		if copies.Keep(t.Context(), image, false) == nil || copies.Keep(t.Context(), image, true) == nil {
			t.Fatalf("a copy whose layer is %s counts as complete", state)
		}

		copies.RemoveOthers([]Digest{image})
		err := copies.Keep(t.Context(), image, true)
		if stored, _ := os.ReadFile(c.pushedPath(layerDigest)); err != nil || !bytes.Equal(stored, layer) {
			t.Fatalf("the %s layer has %d bytes now: %v", state, len(stored), err)
		}

		if err := os.WriteFile(c.pushedPath(layerDigest), bytes.ToUpper(layer), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	c.Copies().RemoveOthers(nil)
	if left, _ := os.ReadDir(filepath.Dir(c.pushedPath(image))); len(left) > 0 {
		t.Errorf("%v are left", left)
	}
}
