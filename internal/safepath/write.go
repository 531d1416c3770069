package safepath

import (
	"errors"
	"os"
	"path/filepath"
	"runtime"
)

// WriteFile replaces a file atomically and durably. The umask does not apply to mode. A symbolic link at path is replaced
// and not followed. A crash may leave a temporary file, whose name is path, a dot and digits.
func WriteFile(path string, content []byte, mode os.FileMode) error {
	if err := replace(path, content, mode, true); err != nil {
		return err
	}
	return SyncDirectory(filepath.Dir(path))
}

// WriteFileUnsynced is like WriteFile, but does not wait for the disk. After a crash of the host, the file may be stale,
// empty or truncated.
func WriteFileUnsynced(path string, content []byte, mode os.FileMode) error {
	return replace(path, content, mode, false)
}

func replace(path string, content []byte, mode os.FileMode, durable bool) (err error) {
	// The random name would make each repetition of a failure look like a new one.
	defer func() {
		if failure, ok := errors.AsType[*os.PathError](err); ok {
			failure.Path = path
		}
	}()

	file, err := os.CreateTemp(filepath.Dir(path), filepath.Base(path)+".*")
	if err != nil {
		return err
	}
	defer os.Remove(file.Name())
	defer file.Close()

	if _, err := file.Write(content); err != nil {
		return err
	}
	if err := file.Chmod(mode); err != nil {
		return err
	}
	if durable {
		if err := file.Sync(); err != nil {
			return err
		}
	}
	if err := file.Close(); err != nil {
		return err
	}

	return os.Rename(file.Name(), path)
}

// SyncDirectory makes the names in a directory durable.
func SyncDirectory(path string) error {
	if runtime.GOOS == "windows" { // which cannot sync a directory
		return nil
	}

	directory, err := os.Open(path)
	if err != nil {
		return err
	}
	defer directory.Close()

	return directory.Sync()
}
