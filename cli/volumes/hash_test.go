package volumes

import (
	"archive/tar"
	"bytes"
	"os"
	"testing"
	"time"
)

func TestHashOfFilesShowsAllButTheirTimes(t *testing.T) {
	hashOf := func(content string, change func(*tar.Header)) string {
		var archive bytes.Buffer
		h := &tar.Header{Name: "db/rows", Mode: 0o600, Size: int64(len(content)), ModTime: time.Unix(1, 1), Format: tar.FormatPAX}
		change(h)

		w := tar.NewWriter(&archive)
		w.WriteHeader(h)
		w.Write([]byte(content))
		w.Close()

		hash, err := hashArchive(&archive)
		if err != nil {
			t.Fatal(err)
		}
		return hash
	}

	first := hashOf("old", func(*tar.Header) {})
	if hashOf("old", func(h *tar.Header) { h.ModTime = time.Now() }) != first {
		t.Error("a new time is a change")
	}
	for name, hash := range map[string]string{
		"content": hashOf("new", func(*tar.Header) {}),
		"name":    hashOf("old", func(h *tar.Header) { h.Name += "2" }),
		"mode":    hashOf("old", func(h *tar.Header) { h.Mode = 0o644 }),
		"ACL":     hashOf("old", func(h *tar.Header) { h.PAXRecords = map[string]string{"SCHILY.xattr.user.a": "b"} }),
	} {
		if hash == first {
			t.Errorf("another %s is no change", name)
		}
	}
}

func TestSourceIsWalkedAgainAfterItsLastPass(t *testing.T) {
	directory := t.TempDir()
	fill := &Fill{tree: mustScan(t, directory, map[string]string{"rows": "old"})}
	fill.walked, _ = hashWalk(fill.tree.data)
	filler := Filler{Filled: []*Fill{fill}}
	if err := filler.CheckUnchanged(t.Context(), nil); err != nil {
		t.Error(err)
	}

	os.WriteFile(directory+"/more", nil, 0o600)
	if filler.CheckUnchanged(t.Context(), nil) == nil {
		t.Error("the new file is not noticed")
	}
}
