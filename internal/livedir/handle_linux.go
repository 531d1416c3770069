package livedir

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"colloid.net/internal/safepath"
)

// handleFormat has the type and the bytes of a file handle; see name_to_handle_at(2).
const handleFormat = "%d:%x"

// HandleOf returns the file handle of the directory at a path, which stays the same through renames and reboots.
func HandleOf(path string) (string, error) {
	directory, err := safepath.OpenDirectory(path)
	if err != nil {
		return "", err
	}
	defer directory.Close()

	handle, _, err := unix.NameToHandleAt(int(directory.Fd()), "", unix.AT_EMPTY_PATH)
	if err != nil {
		return "", fmt.Errorf("get the file handle of %s: %w", path, err)
	}
	return fmt.Sprintf(handleFormat, handle.Type(), handle.Bytes()), nil
}

// Locate returns the present path of the directory that had a path and a handle. It needs CAP_DAC_READ_SEARCH.
func Locate(path, handle string) (string, error) {
	var kind int32
	var bytes []byte
	if _, err := fmt.Sscanf(handle, handleFormat, &kind, &bytes); err != nil {
		return "", errors.New("the list has no file handle for it")
	}

	// No rename leaves a mount, so what is left of the path leads to the right file system.
	above, err := safepath.OpenDirectory(filepath.Dir(path))
	for path = filepath.Dir(path); err != nil && path != "/"; path = filepath.Dir(path) {
		above, err = safepath.OpenDirectory(filepath.Dir(path))
	}
	if err != nil {
		return "", err
	}
	defer above.Close()

	mount, err := os.Open(PathOf(above)) // the next call takes no O_PATH descriptor
	if err != nil {
		return "", err
	}
	defer mount.Close()

	fd, err := unix.OpenByHandleAt(int(mount.Fd()), unix.NewFileHandle(kind, bytes), unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC)
	if err != nil {
		return "", os.NewSyscallError("open_by_handle_at", err)
	}

	found := os.NewFile(uintptr(fd), handle)
	defer found.Close()

	return os.Readlink(PathOf(found))
}
