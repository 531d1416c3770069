package volumes

import (
	"archive/tar"
	"bytes"
	"io"
	"testing"
)

func dotArchive() []byte {
	var archive bytes.Buffer
	out := tar.NewWriter(&archive)
	out.WriteHeader(&tar.Header{Name: "./", Typeflag: tar.TypeDir})
	out.WriteHeader(&tar.Header{Name: "./a"})
	out.WriteHeader(&tar.Header{Name: "./hard", Typeflag: tar.TypeLink, Linkname: "./a"})
	out.WriteHeader(&tar.Header{Name: "./soft", Typeflag: tar.TypeSymlink, Linkname: "./a"})
	out.Close()
	return archive.Bytes()
}

func TestArchiveOfOneVolumeMovesBelowItsName(t *testing.T) {
	archive := dotArchive()
	if first, isDot := firstBelowDot(archive); first != "a" || !isDot {
		t.Errorf("got %q, %t", first, isDot)
	}

	var moved bytes.Buffer
	if err := moveBelow(&moved, bytes.NewReader(archive), "db"); err != nil {
		t.Fatal(err)
	}

	in := tar.NewReader(&moved)
	for _, want := range []string{"db>", "db/a>", "db/hard>db/a", "db/soft>./a"} {
		if header, err := in.Next(); err != nil || header.Name+">"+header.Linkname != want {
			t.Errorf("got %+v, %v, want %s", header, err, want)
		}
	}

	if moveBelow(io.Discard, bytes.NewReader(archive[:1024]), "db") == nil {
		t.Error("a truncated archive became a complete one")
	}
}

func FuzzMoveBelow(f *testing.F) {
	f.Add(dotArchive())
	f.Fuzz(func(t *testing.T, archive []byte) {
		if _, isDot := firstBelowDot(archive); !isDot {
			return
		}

		// A sparse file can have any size.
		reader, writer := io.Pipe()
		defer reader.Close()
		go func() { writer.CloseWithError(moveBelow(writer, bytes.NewReader(archive), "db")) }()

		if top, err := tar.NewReader(reader).Next(); err == nil && top.Name != "db" {
			t.Errorf("the top directory is %q", top.Name)
		}
		io.CopyN(io.Discard, reader, 1<<20)
	})
}
