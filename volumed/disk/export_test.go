package disk

import "testing"

// ReplaceFsync lets the tests that import the store stand in for the kernel.
func ReplaceFsync(t *testing.T, replacement func(fd int) error) {
	original := fsync
	t.Cleanup(func() { fsync = original })
	fsync = replacement
}
