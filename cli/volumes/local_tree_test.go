package volumes

import (
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"colloid.net/cli/filetree"
	"colloid.net/ipc/passes"
	"colloid.net/ipc/volumepb"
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

// changesOf returns the changes of a last pass to an owner that has nothing yet.
func changesOf(t *testing.T, data *filetree.Data) (string, error) {
	var changes bytes.Buffer
	p := newPass(t.Context(), "data", false)
	p.pieces <- &volumepb.Reply{Index: passes.Record{Kind: passes.End}.Append(nil), IndexDone: true}
	err := p.send(volumepb.NewConn(&changes), func() ([]byte, error) { return p.sendTree(data) })
	return changes.String(), err
}

// Volumes have stored these fingerprints.
func TestFingerprintsStayTheSame(t *testing.T) {
	for count, want := range map[int]string{
		2:  "ebeefd9f9198a90e3f7b2548ef53277fd3d505807212ac0c5d321905114e25fe",
		65: "2e2bc18953d59b4e06bf0abc1f42ef8a8e2bfaa366819442cc74f03bbb336c9f",
	} {
		directory := t.TempDir()
		for i := range count {
			name := fmt.Sprintf("%s/%02d", directory, i)
			if err := errors.Join(os.WriteFile(name, nil, 0o600), os.Truncate(name, 1<<20), os.Chtimes(name, time.Time{}, time.Unix(7, 0))); err != nil {
				t.Fatal(err)
			}
		}

		if got := hex.EncodeToString(mustScan(t, directory, nil).fingerprint); got != want {
			t.Errorf("%d files have the fingerprint %s, want %s", count, got, want)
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
	var changes string
	tree, err := scanTree(project, root+"/data")
	if err == nil {
		changes, err = changesOf(t, tree.data)
	}
	if err != nil || strings.Contains(changes, "hunter2") || !strings.Contains(changes, "bare = false") {
		t.Errorf("want only the wiki's repository in the changes: %v", err)
	}

	addRepository("library", "extraheader = hunter2")
	if _, err := scanTree(project, root+"/data"); err == nil {
		t.Error("a second checkout's token needs no consent")
	}
}
