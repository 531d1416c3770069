package builder

import (
	"archive/tar"
	"bytes"
	"crypto/sha256"
	"fmt"
	"io"
	"strings"
	"testing"

	ocispec "github.com/opencontainers/image-spec/specs-go/v1"
)

// saved returns an archive in the shape of "docker save", whose third layer is a link to its first.
func saved() []byte {
	var buffer bytes.Buffer
	archive := tar.NewWriter(&buffer)
	archive.WriteHeader(&tar.Header{Typeflag: tar.TypeSymlink, Name: "c/layer.tar", Linkname: "../a/layer.tar"})
	for _, file := range [][2]string{
		{"a/layer.tar", "plain"}, {"blobs/sha256/b", "\x1f\x8bcompressed"}, {"config.json", "{}"},
		{"manifest.json", `[{"Config": "config.json", "Layers": ["a/layer.tar", "blobs/sha256/b", "c/layer.tar"]}]`},
	} {
		archive.WriteHeader(&tar.Header{Name: file[0], Size: int64(len(file[1]))})
		io.WriteString(archive, file[1])
	}

	archive.Close()
	return buffer.Bytes()
}

func section(text []byte) *io.SectionReader {
	return io.NewSectionReader(bytes.NewReader(text), 0, int64(len(text)))
}

func TestLayoutHoldsOnlyTheListedLayers(t *testing.T) {
	image, err := ReadArchive(section(saved()))
	if err != nil {
		t.Fatal(err)
	}
	if l := image.Layers; len(l) != 3 || l[0].Digest != l[2].Digest || l[1].MediaType != ocispec.MediaTypeImageLayer+"+gzip" {
		t.Fatalf("got layers %+v", l)
	}

	var layout strings.Builder
	image.WriteLayout(&layout, "web:1", []string{image.Layers[1].Digest})
	if text := layout.String(); strings.Contains(text, "plain") || !strings.Contains(text, "compressed") {
		t.Errorf("got %q", text)
	}
}

// Every blob of a layout is named after its content.
func FuzzReadArchive(f *testing.F) {
	f.Add(saved())
	f.Fuzz(func(t *testing.T, text []byte) {
		image, err := ReadArchive(section(text))
		if err != nil {
			return
		}

		_, _, _ = image.Describe() // the configuration may be anything

		var layers []string
		for _, layer := range image.Layers {
			layers = append(layers, layer.Digest)
		}

		var layout bytes.Buffer
		if err := image.WriteLayout(&layout, "web:1", layers); err != nil {
			t.Fatal(err)
		}

		files := tar.NewReader(&layout)
		for header, err := files.Next(); err == nil; header, err = files.Next() {
			name := header.Name
			content, _ := io.ReadAll(files)
			if digits, ok := strings.CutPrefix(name, "blobs/sha256/"); ok && digits != fmt.Sprintf("%x", sha256.Sum256(content)) {
				t.Errorf("%s holds %q", name, content)
			}
		}
	})
}
