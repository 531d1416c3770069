package filetree

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"io/fs"
	"os"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// versionedFileSystems update a file's ctime at the first store through mmap after a sync. tmpfs does not, and the times of FUSE and of
// network file systems come from elsewhere.
var versionedFileSystems = []uint32{unix.EXT4_SUPER_MAGIC, unix.XFS_SUPER_MAGIC, unix.BTRFS_SUPER_MAGIC, unix.F2FS_SUPER_MAGIC}

// bootID is part of each Version. fdatasync does not save ctime, so a power cut can leave new content with an old time. Device numbers
// can change too.
var bootID = "/proc/sys/kernel/random/boot_id"

// Versions returns a function that gives the entries of one walk their Versions, and that first syncs their file systems. An entry has a
// Version only if its last change was before settled. That must be well in the past, because ctime is coarse, and is set when a write
// begins.
//
// If an entry that is read afterwards has the same Version later, it also has the same content and metadata.
func (d *Data) Versions(settled time.Time) func(Entry) Version {
	boot, _ := os.ReadFile(bootID) // nothing has a Version without it
	isSynced := map[uint64]bool{}  // by device

	return func(e Entry) Version {
		stat, ok := e.Info.Sys().(*syscall.Stat_t)
		if !ok || len(boot) == 0 {
			return Version{}
		}

		if _, isKnown := isSynced[stat.Dev]; !isKnown && (e.Info.IsDir() || e.Info.Mode().IsRegular()) {
			isSynced[stat.Dev] = d.onVersioned(e, unix.Syncfs)
		}
		if !isSynced[stat.Dev] || !ChangeTime(e.Info).Before(settled) {
			return Version{}
		}

		identity := append(make([]byte, 0, 128), boot...)
		for _, number := range []int64{int64(stat.Dev), int64(stat.Ino), stat.Size, stat.Mtim.Nano(), stat.Ctim.Nano()} {
			identity = binary.BigEndian.AppendUint64(identity, uint64(number))
		}

		hash := sha256.Sum256(identity)
		return Version(hash[:])
	}
}

// HasVersions reports whether the root's file system gives Versions.
func (d *Data) HasVersions() bool {
	return d.onVersioned(Entry{Name: ".", Info: d.top.Info}, func(int) error { return nil })
}

// onVersioned reports whether an entry is on a file system that gives Versions, and a call with its descriptor has succeeded.
func (d *Data) onVersioned(e Entry, call func(fd int) error) bool {
	file, err := d.Open(e)
	if err != nil {
		return false
	}
	defer file.Close()

	var stat unix.Statfs_t
	if unix.Fstatfs(int(file.Fd()), &stat) != nil || !slices.Contains(versionedFileSystems, uint32(stat.Type)) {
		return false
	}
	return call(int(file.Fd())) == nil
}

// ChangeTime returns when a file's content or metadata last changed. Outside Linux, it returns the modification time.
func ChangeTime(info fs.FileInfo) time.Time {
	if stat, ok := info.Sys().(*syscall.Stat_t); ok {
		return time.Unix(stat.Ctim.Unix())
	}
	return info.ModTime()
}

// DataSize returns the bytes of a regular file without its holes.
func DataSize(info fs.FileInfo) int64 {
	if stat, ok := info.Sys().(*syscall.Stat_t); ok && stat.Blocks > 0 {
		return min(info.Size(), stat.Blocks*512)
	}
	return min(info.Size(), 4096) // the file is all holes, or lies in its inode
}

// SkipHole returns the first offset from a given one at which an open file may have data, or the file's size if only a hole is left.
func SkipHole(file *os.File, info fs.FileInfo, offset int64) int64 {
	if DataSize(info) == info.Size() {
		return offset
	}

	next, err := file.Seek(offset, unix.SEEK_DATA)
	switch {
	case err == nil:
		return max(next, offset)
	case errors.Is(err, unix.ENXIO):
		return info.Size()
	}
	return offset // the file system does not tell
}
