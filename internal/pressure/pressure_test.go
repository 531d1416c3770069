package pressure

import (
	"os"
	"path/filepath"
	"testing"
)

func TestRead(t *testing.T) {
	path := filepath.Join(t.TempDir(), "cpu")
	if got := Read(path); got != (Stall{}) || got.IsSevere() {
		t.Errorf("without the file, got %+v", got)
	}

	os.WriteFile(path, []byte("some avg10=97.50 avg60=41.25 avg300=9.00 total=7\nfull avg10=0.00 avg60=0.00 avg300=0.00 total=0\n"), 0o600)
	if got := Read(path); got != (Stall{97.5, 41.25}) || !got.IsSevere() {
		t.Errorf("got %+v", got)
	}
}
