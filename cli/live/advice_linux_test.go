package live

import (
	"strings"
	"testing"
)

// Like an overlay, /proc has neither attributes nor file handles.
func TestAnUnsuitableFileSystemHasARemedy(t *testing.T) {
	if err := checkFileSystem("/proc/sys/data"); err == nil || !strings.Contains(err.Error(), "Move the project to a local file system") {
		t.Errorf("got %v", err)
	}
}
