package filetree

import (
	"crypto/sha256"
	"fmt"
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

// Versions syncs the file systems of some entries, and then returns the Version of each. A file has one only if its last change
// was before settled. That must be well in the past, because ctime is coarse, and is set when a write begins.
//
// If a file that is read afterwards has the same Version later, it also has the same content.
func (d *Data) Versions(entries []Entry, settled time.Time) []Version {
	versions := make([]Version, len(entries))

	// fdatasync does not save ctime, so a power cut can leave new content with an old time. Device numbers can change too.
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return versions
	}

	isSynced := map[uint64]bool{} // by device
	for i, e := range entries {
		stat, ok := e.Info.Sys().(*syscall.Stat_t)
		if !ok || !e.HasContent() || !ChangeTime(e.Info).Before(settled) {
			continue
		}

		if _, isKnown := isSynced[stat.Dev]; !isKnown {
			file, err := d.Open(e)
			if err != nil {
				continue
			}

			isSynced[stat.Dev] = syncFileSystem(file)
			file.Close()
		}

		if isSynced[stat.Dev] {
			hash := sha256.Sum256(fmt.Appendln(nil, string(boot), stat.Dev, stat.Ino, stat.Size, stat.Mtim, stat.Ctim))
			versions[i] = Version(hash[:])
		}
	}

	return versions
}

// syncFileSystem reports whether every later change of a file on the same file system will update that file's ctime.
func syncFileSystem(file *os.File) bool {
	var stat unix.Statfs_t
	if unix.Fstatfs(int(file.Fd()), &stat) != nil || !slices.Contains(versionedFileSystems, uint32(stat.Type)) {
		return false
	}
	return unix.Syncfs(int(file.Fd())) == nil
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
