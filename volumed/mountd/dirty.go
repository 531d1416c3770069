package mountd

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/ratelog"
	"colloid.net/internal/safepath"
)

// A commit of ext4's journal waits for all new data in the file system. Linux lets such dirty data fill a share of the host's memory,
// so one upload can stall a database in the same volume for many seconds. The dirty limit makes the upload wait instead.
//
// The limit is a setting of the loop device, and outlasts the device's use. See Documentation/ABI/testing/sysfs-class-bdi in Linux.

const (
	dirtyLimitMax = 1 << 30
	// dirtyLimitAuto is the Policy.DirtyLimit of a policy that sets none.
	dirtyLimitAuto = -1
	// liftedPollInterval is how soon the automatic limit returns when an upload begins.
	liftedPollInterval = 50 * time.Millisecond

	// fileDirtyLimit, in mountd's directory, tells the holders Policy.DirtyLimit.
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

	err = b.write("max_bytes", bytes)
	if errors.Is(err, unix.EINVAL) { // the whole host may have less dirty data than that
		err = b.write("max_ratio", 100)
	}

	// Without strict_limit, the limit applies only once the whole host has too much dirty data.
	return errors.Join(err, b.write("strict_limit", 1))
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

// dirtyLimiter maintains the dirty limit of one mount.
type dirtyLimiter struct {
	auto    autoLimit
	applied int64
	checked time.Time
}

// limitDirtyData applies the host policy to the mounted volume, which has the given bytes in use.
func (k *keeper) limitDirtyData(used int64) error {
	d := &k.dirty
	isIdle := k.active.Before(d.checked) && !d.auto.isLifted
	if isIdle && time.Since(d.checked) < restAfter/2 {
		return nil
	}
	d.checked = time.Now()

	policy, err := readNumbers(filepath.Join(k.directory, "../..", fileDirtyLimit), 1)
	if err != nil {
		return err
	}

	limit := policy[0]
	if limit == dirtyLimitAuto {
		// See Documentation/block/stat.rst in Linux.
		const writtenSectors, busyMilliseconds, flushes = 6, 9, 15
		stat, err := readNumbers(filepath.Join("/sys/block", filepath.Base(k.loop), "stat"), flushes+1)
		if err != nil {
			return err
		}

		limit = d.auto.next(writeSample{
			time: d.checked, used: used, written: stat[writtenSectors] * 512, flushes: stat[flushes],
			busy: time.Duration(stat[busyMilliseconds]) * time.Millisecond,
		})
	} else {
		d.auto = autoLimit{}
	}

	if limit != d.applied {
		d.applied = limit
		setDirtyLimit(k.directory, limit)
	}
	return nil
}

// readNumbers returns the first count numbers in a file.
func readNumbers(path string, count int) ([]int64, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}

	numbers, reader := make([]int64, count), bytes.NewReader(text)
	for i := range numbers {
		if _, err := fmt.Fscan(reader, &numbers[i]); err != nil {
			return nil, fmt.Errorf("read %s: %w", path, err)
		}
	}
	return numbers, nil
}

// publishDirtyLimit passes the policy's limit on to the holders.
func (d *daemon) publishDirtyLimit() {
	bytes := d.file.Policy().DirtyLimit
	d.process.Writer.Add(func() {
		path := filepath.Join(d.process.Directory, fileDirtyLimit)
		if err := safepath.WriteFileUnsynced(path, strconv.AppendInt(nil, bytes, 10), 0o600); err != nil {
			slog.Warn("cannot record the limit on unwritten data, so the volumes keep the previous limit", "error", err)
		}
	})
}
