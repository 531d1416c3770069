//go:build unix

package tree

import (
	"archive/tar"
	"bytes"
	"cmp"
	"os"
	"path/filepath"
	"testing"
)

func openDirectory(t *testing.T, path string) *os.Root {
	t.Helper()
	root, err := os.OpenRoot(path)
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() { root.Close() })
	return root
}

func TestOnlyAnInstanceGetsLinksThatLeadOutside(t *testing.T) {
	source := openDirectory(t, t.TempDir())
	if err := cmp.Or(source.Mkdir("site", 0o755), source.Symlink("/etc/hostname", "site/absolute"), source.Symlink("../..", "site/up")); err != nil {
		t.Fatal(err)
	}

	var archive bytes.Buffer
	if left, err := SendToInstance(&archive, source, "site", "site", ReceiverOwns); err != nil || left.Links > 0 {
		t.Fatalf("got %v, %v", left, err)
	}

	for owners, want := range map[Owners]string{SenderDecides: "/etc/hostname", ReceiverOwns: ""} {
		target := openDirectory(t, t.TempDir())
		result, err := Receive(bytes.NewReader(archive.Bytes()), target, ".", owners)
		if got, _ := target.Readlink("site/absolute"); err != nil || got != want || (result.Skipped == 0) != (want != "") {
			t.Errorf("owners %d: got %q, %+v, %v", owners, got, result, err)
		}
	}
}

func TestNoEntryPassesThroughALinkInAnInstance(t *testing.T) {
	for _, entry := range []tar.Header{{Name: "site/link/file"}, {Name: "site/link/", Typeflag: tar.TypeDir}} {
		target := t.TempDir()
		var archive bytes.Buffer
		w := tar.NewWriter(&archive)
		w.WriteHeader(&tar.Header{Name: "site/", Typeflag: tar.TypeDir, Mode: 0o755})
		w.WriteHeader(&tar.Header{Name: "site/link", Typeflag: tar.TypeSymlink, Linkname: ".."})
		w.WriteHeader(&entry)
		w.Close()

		_, err := Receive(&archive, openDirectory(t, target), ".", SenderDecides)
		if _, absent := os.Lstat(filepath.Join(target, "file")); err == nil || absent == nil {
			t.Errorf("%s has followed the link", entry.Name)
		}
	}
}
