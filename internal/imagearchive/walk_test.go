package imagearchive

import (
	"bytes"
	"crypto/sha256"
	"io"
	"strings"
	"testing"
)

func FuzzWalk(f *testing.F) {
	descriptor := `{"digest":"sha256:` + strings.Repeat("ab", 32) + `","size":1}`
	f.Add([]byte(`{"config":` + descriptor + `,"layers":[` + descriptor + `]}`))
	f.Add([]byte(`{"manifests":[` + descriptor + `]}`))
	f.Add([]byte("\x00asm"))
	f.Fuzz(func(t *testing.T, text []byte) {
		image := sha256.Sum256(text)
		blobs, err := Walk(image, func(Blob) (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(text)), nil })
		if err == nil && (blobs[0].Digest != image || len(blobs) > childrenMax+3) {
			t.Errorf("blobs %v", blobs)
		}

		_ = new(Blob).UnmarshalJSON(text)
	})
}
