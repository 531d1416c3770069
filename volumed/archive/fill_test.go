package archive

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"colloid.net/ipc/volumepb"
)

// Another fill, or an instance's first start, may create the volume while an archive is being received.
func TestFillNeverReplacesAVolume(t *testing.T) {
	root, tree := t.TempDir(), t.TempDir()
	// A plain rename would replace an empty directory, which a container may have mounted.
	if err := errors.Join(os.Mkdir(filepath.Join(root, "data"), 0o700), os.MkdirAll(filepath.Join(tree, "data/new"), 0o700)); err != nil {
		t.Fatal(err)
	}
	if err := InstallVolume(&volumepb.Request{Volume: "data"}, tree, root); !errors.Is(err, fs.ErrExist) {
		t.Errorf("got %v, want an error that the volume exists", err)
	}

	for _, name := range []string{"data", "../other", ""} {
		if CheckFill(&volumepb.Request{Volume: name}, root) == nil {
			t.Errorf("a fill of %q is accepted", name)
		}
	}
}
