package mountd

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
)

func TestCounterFollowsItsFileAcrossMounts(t *testing.T) {
	var c counter
	defer c.close()
	expect := func(path string, want uint64) {
		t.Helper()
		os.WriteFile(path, fmt.Appendln(nil, want), 0o600)
		if got, err := c.read(path); got != want || err != nil {
			t.Errorf("read %d, %v; want %d", got, err, want)
		}
	}

	path := filepath.Join(t.TempDir(), "loop0")
	expect(path, 0)
	expect(path, 1)

	// The old file becomes unreadable, and another takes its name.
	os.Truncate(path, 0)
	os.Remove(path)
	expect(path, 2)

	expect(filepath.Join(t.TempDir(), "loop1"), 3)
}
