package blockd

import (
	"errors"
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

// The simulations replace the files. The kernel refuses to sync a device without storage, which shows that it was asked.
func TestSyncReachesTheKernel(t *testing.T) {
	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer null.Close()

	if err := (file{File: null}).Sync(); !errors.Is(err, unix.EINVAL) {
		t.Errorf("got %v, want the kernel's %v", err, unix.EINVAL)
	}
}
