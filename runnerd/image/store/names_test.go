package store

import (
	"runtime"
	"strings"
	"testing"
)

func TestOneLoadedImageHasAName(t *testing.T) {
	s := openStore(t)
	blobs := memory{}
	add := func(content, name string, loaded bool) Image {
		wanted := ImportSpec{
			Digest:     blobs.image(t, pack(t, file("version", content))),
			References: []string{name}, Architecture: runtime.GOARCH, Loaded: loaded,
		}
		image, _, err := s.Import(blobs, wanted, noProgress)
		if err != nil {
			t.Fatal(err)
		}
		return image
	}

	add("other spelling", "localhost/web:latest", true)
	add("pulled first", "localhost/web:latest", false)
	newest := add("newest", "localhost/web", true)
	add("pulled first", "localhost/worker", true)

	images, err := s.List()
	if err != nil {
		t.Fatal(err)
	}
	for _, image := range images {
		hasName := strings.Contains(strings.Join(image.References, " "), "/web")
		if hasName != (image.Digest == newest.Digest) {
			t.Errorf("%s has the names %q", image.Digest, image.References)
		}
	}
}
