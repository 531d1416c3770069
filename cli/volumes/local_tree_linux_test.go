package volumes

import (
	"archive/tar"
	"bytes"
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

func TestArchiveKeepsHardLinksAndAttributes(t *testing.T) {
	directory := t.TempDir()
	os.WriteFile(directory+"/a", []byte("film"), 0o600)
	os.Link(directory+"/a", directory+"/b")
	hasAttributes := unix.Setxattr(directory+"/a", "user.tag=a", []byte("seen\x00"), 0) == nil

	var content bytes.Buffer
	tree := mustScan(t, directory, nil)
	if err := tree.newPass().writeArchive(&content, "data"); err != nil || tree.bytes != 4 {
		t.Fatal(tree.bytes, err)
	}

	archive := tar.NewReader(&content)
	archive.Next()
	if file, _ := archive.Next(); hasAttributes && file.PAXRecords["SCHILY.xattr.user.tag%3Da"] != "seen\x00" {
		t.Errorf("got %+v", file)
	}
	if link, _ := archive.Next(); link.Typeflag != tar.TypeLink || link.Linkname != "data/a" {
		t.Errorf("got %+v", link)
	}
}
