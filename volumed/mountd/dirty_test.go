package mountd

import (
	"os"
	"testing"
)

func TestAKernelWithoutDirtyLimitsIsNoError(t *testing.T) {
	directory := t.TempDir()
	if err := bdi(directory).limit(16 << 20); err != nil {
		t.Fatal(err)
	}
	if written, _ := os.ReadDir(directory); len(written) > 0 {
		t.Errorf("wrote %v", written)
	}
}
