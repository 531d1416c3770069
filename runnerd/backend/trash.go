package backend

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"colloid.net/internal/background"
)

// Trash deletes directories in the background.
type Trash struct {
	Directory string // on the same file system as the directories to remove
	Cleanups  *background.Cleanups
}

// Remove moves a directory into the trash, if it exists. Its name is then free, and a crash cannot leave a part of it.
func (t Trash) Remove(directory string) error {
	if _, err := os.Lstat(directory); errors.Is(err, fs.ErrNotExist) {
		return nil
	}

	name := filepath.Base(directory) + "-" + Nonce()
	err := os.MkdirAll(t.Directory, DirectoryMode)
	if err == nil {
		err = unix.Rename(directory, filepath.Join(t.Directory, name))
	}
	if errors.Is(err, unix.ENOSPC) { // a full disk may have no space for the new name
		return os.RemoveAll(directory)
	}
	if err != nil {
		return fmt.Errorf("move it to %s: %w", t.Directory, err)
	}

	t.delete(name)
	return nil
}

// Empty deletes the directories that a previous runnerd has left in the trash.
func (t Trash) Empty() {
	entries, _ := os.ReadDir(t.Directory) // a missing trash is empty
	for _, entry := range entries {
		t.delete(entry.Name())
	}
}

func (t Trash) delete(name string) {
	path := filepath.Join(t.Directory, name)
	t.Cleanups.Go(path, func() error { return os.RemoveAll(path) })
}
