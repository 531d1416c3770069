// Package disk provides the crash-safe file operations that volumed's storage is built from.
package disk

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"sync"

	"golang.org/x/sys/unix"

	"colloid.net/internal/diskbudget"
	"colloid.net/internal/ratelog"
)

// Step is called between the steps of each operation that must survive a crash. Tests replace it to kill the process.
var Step = func() {}

// Sync flushes a file or directory.
func Sync(path string) error {
	Step()
	return flush(path, fsync)
}

// fsync is replaced by tests that need a slow disk.
var fsync = unix.Fsync

// syncsMax is the number of files that SyncAll flushes at a time.
const syncsMax = 64

// SyncAll flushes files or directories. It does so concurrently, which lets the file system serve many of them with
// one journal commit and one flush of the device.
func SyncAll(paths []string) error {
	Step()
	failures := make([]error, len(paths))
	var syncs sync.WaitGroup
	for first := range min(len(paths), syncsMax) {
		syncs.Go(func() {
			for i := first; i < len(paths); i += syncsMax {
				failures[i] = flush(paths[i], fsync)
			}
		})
	}

	syncs.Wait()
	return cmp.Or(failures...)
}

// SyncFS flushes the file system that holds path.
func SyncFS(path string) error {
	Step()
	return flush(path, unix.Syncfs)
}

func flush(path string, call func(int) error) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()

	if err := call(int(file.Fd())); err != nil {
		return &fs.PathError{Op: "sync", Path: path, Err: err}
	}

	return nil
}

// WriteFile replaces a file atomically and durably.
func WriteFile(path string, data []byte) error {
	temporary := path + ".new"
	defer os.Remove(temporary)

	if err := os.WriteFile(temporary, data, 0o600); err != nil {
		return err
	}
	if err := Sync(temporary); err != nil {
		return err
	}

	return Rename(temporary, path, 0)
}

// Rename renames a file durably. The flags are those of renameat2.
func Rename(from, to string, flags uint) error {
	Step()
	if err := unix.Renameat2(unix.AT_FDCWD, from, unix.AT_FDCWD, to, flags); err != nil {
		return &os.LinkError{Op: "rename", Old: from, New: to, Err: err}
	}
	return Sync(filepath.Dir(to))
}

// RemoveTemporary is like RemoveAll for a tree that would only take space if it stayed. It logs a failure.
func RemoveTemporary(path string) {
	if err := RemoveAll(path); err != nil {
		ratelog.Warn("cannot delete temporary files", "error", err)
	}
}

// RemoveAll removes a tree that no workload uses, even if it has read-only directories.
func RemoveAll(path string) error {
	Step()
	if err := os.RemoveAll(path); !errors.Is(err, fs.ErrPermission) {
		return err
	}

	_ = filepath.WalkDir(path, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.IsDir() {
			_ = os.Chmod(path, 0o700) // RemoveAll reports what is still in the way
		}
		return nil
	})

	return os.RemoveAll(path)
}

const (
	slotSize   = 8192
	slotHeader = 6 // checksum, length
	// RecordMax is the largest record, in bytes.
	RecordMax = slotSize - slotHeader
)

// WriteRecord stores a small value durably. It overwrites two checksummed copies in turn, so the record survives a
// torn write or a flipped bit, and can be updated on a full disk.
func WriteRecord(path string, value []byte) error {
	if len(value) > RecordMax {
		return fmt.Errorf("write %s: the record has %d bytes, the limit is %d", path, len(value), RecordMax)
	}

	slot := make([]byte, slotSize)
	binary.BigEndian.PutUint16(slot[4:], uint16(len(value)))
	copy(slot[slotHeader:], value)
	binary.BigEndian.PutUint32(slot, crc32.ChecksumIEEE(slot[4:]))

	file, err := os.OpenFile(path, os.O_WRONLY|unix.O_DSYNC, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return WriteFile(path, bytes.Repeat(slot, 2))
	} else if err != nil {
		return err
	}
	defer file.Close()

	// Readers prefer the first copy. Writing it last means that the second is never the older one.
	for _, offset := range []int64{slotSize, 0} {
		Step()
		if _, err := file.WriteAt(slot, offset); err != nil {
			return err
		}
	}

	return nil
}

// ReadRecord returns the value that WriteRecord stored, or nil if the file does not exist.
func ReadRecord(path string) ([]byte, error) {
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}

	for ; len(data) >= slotSize; data = data[slotSize:] {
		size := int(binary.BigEndian.Uint16(data[4:]))
		if size <= RecordMax && binary.BigEndian.Uint32(data) == crc32.ChecksumIEEE(data[4:slotSize]) {
			return data[slotHeader:][:size], nil
		}
	}

	return nil, fmt.Errorf("read %s: both copies of the record are corrupt", path)
}

// ErrFull reports that a write would use up the reserved free space.
var ErrFull = errors.New("the disk is full")

// IsFull reports whether an operation has failed for lack of space.
func IsFull(err error) bool { return errors.Is(err, ErrFull) || errors.Is(err, unix.ENOSPC) }

// Reserve returns the bytes that snapshots leave free on a disk. A negative setting selects the default.
func Reserve(d diskbudget.Disk, setting int64) int64 {
	if setting < 0 {
		return diskbudget.Snapshots.Of(d.Total)
	}
	return setting
}

// CheckSpace returns ErrFull unless writing size bytes below path leaves the reserve free. See Reserve.
func CheckSpace(path string, size, reserve int64) error {
	d, err := diskbudget.Measure(path)
	if err != nil {
		return err
	}

	reserve = Reserve(d, reserve)
	if d.Total > 0 && d.Free-reserve < size {
		return fmt.Errorf("%w (%d MiB must stay free)", ErrFull, reserve>>20)
	}

	return nil
}
