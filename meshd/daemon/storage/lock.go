package storage

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// makeDirectory creates the state directory, accessible only to its owner.
func makeDirectory(path string) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return fmt.Errorf("storage: %w", err)
	}

	err := os.Mkdir(path, 0o700)
	if err == nil {
		parent, err := openSystemDisk(filepath.Dir(path))
		if err != nil {
			return err
		}
		return errors.Join(parent.Sync(), parent.close())
	}

	info, statErr := os.Stat(path)
	if statErr != nil {
		if link, linkErr := os.Lstat(path); linkErr == nil && link.Mode()&os.ModeSymlink != 0 {
			return fmt.Errorf("%w: %s is a dangling symbolic link: remove it or mount its target", ErrUnusable, path)
		}
		return fmt.Errorf("storage: %w", err)
	}

	if !info.IsDir() {
		return fmt.Errorf("%w: %s is not a directory: move it away or choose another state directory", ErrUnusable, path)
	}

	if info.Mode().Perm()&0o077 != 0 {
		if err := os.Chmod(path, 0o700); err != nil {
			return fmt.Errorf("storage: %s is accessible to other users (%v) and chmod failed: %w",
				path, info.Mode().Perm(), err)
		}
	}

	return nil
}

// writeHolder writes this process's PID to the lock file.
func writeHolder(f *os.File) error {
	err := f.Truncate(0)
	if err == nil {
		_, err = f.WriteAt([]byte(strconv.Itoa(os.Getpid())+"\n"), 0)
	}
	return err
}

// parseHolder describes the lock holder for an error message.
func parseHolder(text []byte) string {
	if pid, err := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 31); err == nil && pid > 0 {
		return fmt.Sprintf("process %d", pid)
	}
	return "another process"
}

// lockDirectory takes the exclusive directory lock. It is released when the process exits, but the file remains.
func lockDirectory(disk *systemDisk) (*os.File, error) {
	path := disk.directory.Name()
	f, err := disk.open(nameLock, os.O_RDWR|os.O_CREATE)
	if err != nil {
		return nil, fmt.Errorf("storage: %w", err)
	}

	err = unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	if err == unix.EWOULDBLOCK {
		text, _ := io.ReadAll(io.LimitReader(f, 32))
		f.Close()
		return nil, fmt.Errorf("storage: %s is in use by %s: stop it, or set COLLOID_DIR to another directory",
			path, parseHolder(text))
	}

	if err == nil {
		err = writeHolder(f)
	}
	if err != nil && !IsNoSpace(err) { // the lock works even if the PID cannot be written
		f.Close()
		return nil, fmt.Errorf("storage: lock in %s: %w", path, err)
	}

	return f, nil
}
