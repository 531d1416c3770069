package volumes

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"colloid.net/cli/filetree"
)

func mustScan(t *testing.T, directory string, files map[string]string) *localTree {
	t.Helper()
	for name, content := range files {
		if err := os.WriteFile(filepath.Join(directory, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	tree, err := scanTree(&filetree.Project{Root: directory}, directory)
	if err != nil {
		t.Fatal(err)
	}

	return tree
}

func TestArchiveOfChangingDirectoryFails(t *testing.T) {
	for name, change := range map[string]func(file string) error{
		"rewritten": func(file string) error { return os.Chtimes(file, time.Time{}, time.Now().Add(time.Hour)) },
		"shortened": func(file string) error { return os.Truncate(file, 1) },
		"extended":  func(file string) error { return os.Truncate(file, 100) },
		"added":     func(file string) error { return os.WriteFile(file+"-wal", nil, 0o600) },
	} {
		directory := t.TempDir()
		tree := mustScan(t, directory, map[string]string{"db": "rows"})
		if err := errors.Join(tree.newPass().writeArchive(io.Discard, "data"), change(filepath.Join(directory, "db"))); err != nil {
			t.Fatal(err)
		}
		if err := tree.newPass().writeArchive(io.Discard, "data"); !errors.Is(err, filetree.ErrChanged) {
			t.Errorf("a file was %s: got %v", name, err)
		}
	}
}

func TestFingerprintFollowsContentNotCheckout(t *testing.T) {
	fingerprint := func(content string) []byte {
		return mustScan(t, t.TempDir(), map[string]string{"a": content}).fingerprint
	}
	original := fingerprint("one")
	if !bytes.Equal(original, fingerprint("one")) {
		t.Error("a copy of the directory has another fingerprint")
	}
	if bytes.Equal(original, fingerprint("two")) {
		t.Error("a changed file leaves the fingerprint as it is")
	}
}

func TestDataHasNoCredentialsOfTheCheckout(t *testing.T) {
	root := t.TempDir()
	project := (&filetree.Project{Root: root}).WithoutConsent()
	os.Symlink(".", root+"/data")
	addRepository := func(directory, configuration string) {
		os.MkdirAll(filepath.Join(root, directory, ".git"), 0o700)
		os.WriteFile(filepath.Join(root, directory, ".git/config"), []byte(configuration), 0o600)
	}

	addRepository(".", "extraheader = hunter2")
	addRepository("wiki", "bare = false")
	var archive strings.Builder
	tree, err := scanTree(project, root+"/data")
	if err == nil {
		err = tree.newPass().writeArchive(&archive, "data")
	}
	if err != nil || strings.Contains(archive.String(), "hunter2") || !strings.Contains(archive.String(), "bare = false") {
		t.Errorf("want only the wiki's repository in the archive: %v", err)
	}

	addRepository("library", "extraheader = hunter2")
	if _, err := scanTree(project, root+"/data"); err == nil {
		t.Error("a second checkout's token needs no consent")
	}
}
