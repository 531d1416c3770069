package tree

import (
	"io"
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

func TestOnlyTheUsersAttributesAreMissed(t *testing.T) {
	for attribute, want := range map[string]int{"user.colloid.source": 0, "user.comment": 1} {
		directory := t.TempDir()
		if err := unix.Setxattr(directory, attribute, []byte("a"), 0); err != nil {
			t.Skip("needs extended attributes:", err)
		}

		root, err := os.OpenRoot(directory)
		if err != nil {
			t.Fatal(err)
		}
		defer root.Close()

		if left, err := Send(io.Discard, root, ".", "top", ReceiverOwns); err != nil || left.Attributes != want {
			t.Errorf("%s: got %v, %v", attribute, left, err)
		}
	}
}
