package mountd

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strconv"

	"golang.org/x/sys/unix"

	"colloid.net/internal/ratelog"
	"colloid.net/internal/safepath"
	"colloid.net/ipc/fence"
)

// A commit of ext4's journal waits for all new data in the file system. Linux lets such dirty data fill a share of the host's memory,
// so one upload can stall a database in the same volume for many seconds. The dirty limit makes the upload wait instead.
//
// The limit is a setting of the loop device, and outlasts the device's use. See Documentation/ABI/testing/sysfs-class-bdi in Linux.

const (
	dirtyLimitMax = 1 << 30

	// fileDirtyLimit, in mountd's directory, tells the steps Policy.DirtyLimit.
	fileDirtyLimit = "dirty_limit"
)

// bdi is the directory with the write-back settings of a block device.
type bdi string

func bdiOfLoop(loop string) bdi { return bdi(filepath.Join("/sys/block", filepath.Base(loop), "bdi")) }

// limit bounds the device's dirty data. With 0, it restores the kernel's defaults. It does nothing before Linux 6.2.
func (b bdi) limit(bytes int64) error {
	strict, err := os.ReadFile(filepath.Join(string(b), "strict_limit"))
	switch {
	case errors.Is(err, os.ErrNotExist):
		return nil
	case err != nil:
		return err
	case bytes == 0 && string(strict) == "0\n":
		return nil // the settings may be read-only, as in a container
	case bytes == 0:
		return errors.Join(b.write("max_ratio", 100), b.write("strict_limit", 0))
	}

	// Without strict_limit, the limit applies only once the whole host has too much dirty data.
	return errors.Join(b.write("strict_limit", 1), b.write("max_bytes", bytes))
}

func (b bdi) write(name string, value int64) error {
	return os.WriteFile(filepath.Join(string(b), name), strconv.AppendInt(nil, value, 10), 0)
}

// set is like limit, but only logs a failure, since the volume works with any limit.
func (b bdi) set(bytes int64) {
	if err := b.limit(bytes); err != nil {
		ratelog.Warn("cannot change the limit on a volume's unwritten data", "bytes", bytes, "error", err)
	}
}

// setDirtyLimit changes the limit of the volume that is mounted in a holder's directory, if there is one.
func setDirtyLimit(directory string, bytes int64) {
	var root unix.Statx_t
	err := unix.Statx(unix.AT_FDCWD, mountPoint(directory), unix.AT_STATX_DONT_SYNC, 0, &root)
	if err == nil && root.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0 {
		bdi(fmt.Sprintf("/sys/class/bdi/%d:%d", root.Dev_major, root.Dev_minor)).set(bytes)
	}
}

// unmount detaches the file system in a holder's directory. It leaves no limit for the next user of the loop device.
func unmount(directory string) error {
	setDirtyLimit(directory, 0)
	return os.NewSyscallError("umount", unix.Unmount(mountPoint(directory), unix.MNT_DETACH))
}

// applyDirtyLimit gives the volume that has just been mounted in a group's directory the limit of the host policy.
func applyDirtyLimit(directory string) error {
	text, err := os.ReadFile(filepath.Join(directory, "../..", fileDirtyLimit))
	if err != nil {
		return err
	}

	bytes, err := strconv.ParseInt(string(text), 10, 64)
	if err != nil {
		return fmt.Errorf("read %s: %w", fileDirtyLimit, err)
	}

	setDirtyLimit(directory, bytes)
	return nil
}

// publishDirtyLimit passes the policy's limit on to later mounts, and then applies it to the present ones.
func (d *daemon) publishDirtyLimit() {
	bytes := d.file.Policy().DirtyLimit
	d.process.Writer.Add(func() {
		path := filepath.Join(d.process.Directory, fileDirtyLimit)
		if err := safepath.WriteFileUnsynced(path, strconv.AppendInt(nil, bytes, 10), 0o600); err != nil {
			slog.Warn("cannot record the limit on unwritten data, so new mounts get the previous limit", "error", err)
		}

		groups := fence.GroupDirectory(d.process.Directory, "")
		entries, _ := os.ReadDir(groups) // absent before the first mount
		for _, entry := range entries {
			setDirtyLimit(filepath.Join(groups, entry.Name()), bytes)
		}
	})
}
