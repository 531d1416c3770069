package blockd

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

func TestARetiredImageKeepsItsDataButNotItsReservation(t *testing.T) {
	const size = 32 << 20
	image, err := os.Create(filepath.Join(t.TempDir(), "image"))
	if err != nil {
		t.Fatal(err)
	}
	defer image.Close()

	if err := unix.Fallocate(int(image.Fd()), 0, 0, size); err != nil {
		t.Skipf("the file system cannot reserve space: %v", err)
	}

	want := make([]byte, size)
	for _, offset := range []int64{0, size / 2} {
		copy(want[offset:], "data")
		if _, err := image.WriteAt([]byte("data"), offset); err != nil {
			t.Fatal(err)
		}
	}

	if err := releaseReservation(image.Name()); err != nil {
		t.Fatal(err)
	}

	if allocated := (file{image}).allocated(); allocated > size/4 {
		t.Errorf("it still takes %d bytes", allocated)
	}
	if got, err := os.ReadFile(image.Name()); !bytes.Equal(got, want) {
		t.Errorf("its contents have changed: %v", err)
	}
}
