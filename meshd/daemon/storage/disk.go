package storage

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// disk abstracts the state directory so that tests can inject errors and power cuts. Names are base names.
type disk interface {
	// Create creates or truncates a file for writing.
	Create(name string) (diskFile, error)
	// Append opens an existing file for writing at its end.
	Append(name string) (diskFile, error)
	// Overwrite durably replaces the beginning of an existing file.
	Overwrite(name string, data []byte) error
	// Read returns a file's content, which must be at most limit bytes.
	Read(name string, limit int64) ([]byte, error)
	// Size returns the size of a file.
	Size(name string) (int64, error)
	Rename(from, to string) error
	Remove(name string) error
	// Sync makes creations, renames and removals durable.
	Sync() error
}

// diskFile is an open file of a disk.
type diskFile interface {
	io.Writer
	// Sync makes content and size durable.
	Sync() error
	Truncate(size int64) error
	// Allocate reserves disk blocks for the file.
	Allocate(size int64) error
	// Reserve allocates blocks beyond the end of the file, if it can, so that appending to it works on a full disk.
	Reserve(offset, length int64)
	Close() error
}

// systemDisk implements disk with a real directory. It keeps the directory open, so that no write reaches another directory that
// takes over the path.
type systemDisk struct{ directory *os.File }

type systemFile struct{ *os.File }

func openSystemDisk(path string) (*systemDisk, error) {
	directory, err := os.OpenFile(path, os.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return nil, fmt.Errorf("storage: %w", err)
	}
	return &systemDisk{directory}, nil
}

func (d *systemDisk) close() error { return d.directory.Close() }

func (d *systemDisk) pathOf(name string) string { return filepath.Join(d.directory.Name(), name) }

// call runs a system call on a file, given the descriptor of the directory. Its errors look like those of package os.
func (d *systemDisk) call(operation, name string, run func(directory int) error) error {
	for {
		err := run(int(d.directory.Fd()))
		if err == nil {
			return nil
		}
		if err != unix.EINTR {
			return &fs.PathError{Op: operation, Path: d.pathOf(name), Err: err}
		}
	}
}

// open neither follows a symbolic link nor waits for a FIFO.
func (d *systemDisk) open(name string, flags int) (*os.File, error) {
	var fd int
	err := d.call("open", name, func(directory int) (err error) {
		fd, err = unix.Openat(directory, name, flags|unix.O_NOFOLLOW|unix.O_NONBLOCK|unix.O_CLOEXEC, 0o600)
		return err
	})
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), d.pathOf(name)), nil
}

func (d *systemDisk) lstat(name string) (stat unix.Stat_t, err error) {
	err = d.call("lstat", name, func(directory int) error { return unix.Fstatat(directory, name, &stat, unix.AT_SYMLINK_NOFOLLOW) })
	return stat, err
}

func (d *systemDisk) Create(name string) (diskFile, error) {
	f, err := d.open(name, os.O_WRONLY|os.O_CREATE|os.O_TRUNC|os.O_APPEND)
	if err != nil {
		return nil, err
	}
	return systemFile{f}, nil
}

func (d *systemDisk) Append(name string) (diskFile, error) {
	f, err := d.open(name, os.O_WRONLY|os.O_APPEND)
	if err != nil {
		return nil, err
	}
	return systemFile{f}, nil
}

func (d *systemDisk) Overwrite(name string, data []byte) error {
	f, err := d.open(name, os.O_WRONLY|unix.O_DSYNC)
	if err != nil {
		return err
	}

	_, err = f.Write(data)
	return errors.Join(err, f.Close())
}

func (d *systemDisk) Read(name string, limit int64) ([]byte, error) {
	f, err := d.open(name, os.O_RDONLY)
	if err != nil {
		return nil, err
	}
	defer f.Close()

	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	if !info.Mode().IsRegular() || info.Size() > limit {
		return nil, fmt.Errorf("%s: %w: %v of %d bytes; the limit is %d",
			name, ErrDamaged, info.Mode().Type(), info.Size(), limit)
	}

	return io.ReadAll(io.LimitReader(f, limit))
}

func (d *systemDisk) Size(name string) (int64, error) {
	stat, err := d.lstat(name)
	return stat.Size, err
}

func (d *systemDisk) Rename(from, to string) error {
	return d.call("rename to", to, func(directory int) error { return unix.Renameat(directory, from, directory, to) })
}

func (d *systemDisk) Remove(name string) error {
	return d.call("remove", name, func(directory int) error {
		err := unix.Unlinkat(directory, name, 0)
		if err == unix.EISDIR {
			return unix.Unlinkat(directory, name, unix.AT_REMOVEDIR)
		}
		return err
	})
}

func (d *systemDisk) Sync() error { return d.directory.Sync() }

func (f systemFile) Sync() error {
	for {
		if err := unix.Fdatasync(int(f.Fd())); err != unix.EINTR {
			return err
		}
	}
}

// Allocate writes filler if the file system lacks fallocate.
func (f systemFile) Allocate(size int64) error {
	err := unix.Fallocate(int(f.Fd()), 0, 0, size)
	if err != unix.EOPNOTSUPP && err != unix.ENOSYS {
		return err
	}

	filler := make([]byte, 64<<10)
	for i := range filler {
		filler[i] = byte(i*7 + 1) // non-zero, so that it is not stored as a hole
	}

	for written := int64(0); written < size; written += int64(len(filler)) {
		if _, err := f.Write(filler); err != nil {
			return err
		}
	}

	return nil
}

func (f systemFile) Reserve(offset, length int64) {
	_ = unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_KEEP_SIZE, offset, length) // an append reports the lack of space
}

// missing reports that a file does not exist.
func missing(err error) bool { return errors.Is(err, fs.ErrNotExist) }

// IsNoSpace reports that a write failed because the disk or the quota is full.
func IsNoSpace(err error) bool { return errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) }
