package livedir

import (
	"os"
	"path/filepath"
	"testing"

	"colloid.net/internal/testenv"
)

func TestAStubIsFoundAfterARename(t *testing.T) {
	testenv.Needs(t, testenv.BlockDevices)

	top := t.TempDir()
	path := filepath.Join(top, "shop/var/data")
	if err := os.MkdirAll(path, 0o755); err != nil {
		t.Fatal(err)
	}
	handle, err := HandleOf(path)
	if err != nil {
		t.Skipf("the temporary directory has no file handles: %v", err)
	}

	if err := os.Rename(filepath.Join(top, "shop"), filepath.Join(top, "old")); err != nil {
		t.Fatal(err)
	}
	if got, err := Locate(path, handle); err != nil || got != filepath.Join(top, "old/var/data") {
		t.Errorf("found %q, with the error %v", got, err)
	}
	if got, err := Locate(path, ""); err == nil {
		t.Errorf("found %q without a handle", got)
	}
}
