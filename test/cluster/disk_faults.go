package cluster

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// DiskFaults controls a simulated disk. It lives in a file that the test and the disk's process both map, so a change takes
// effect with the next request.
type DiskFaults struct {
	flushDelay  atomic.Int64
	failsWrites atomic.Bool
	bad         [16]atomic.Int64 // the offsets of the unreadable sectors; 0 fills the rest
}

// mapFaults creates the file if it is missing. The mapping lasts as long as the process.
func mapFaults(path string) (*DiskFaults, error) {
	file, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	defer file.Close()

	const size = unsafe.Sizeof(DiskFaults{})
	if err := file.Truncate(int64(size)); err != nil {
		return nil, err
	}

	memory, err := unix.Mmap(int(file.Fd()), 0, int(size), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return nil, os.NewSyscallError("mmap", err)
	}
	return (*DiskFaults)(unsafe.Pointer(&memory[0])), nil
}

// DelayFlushes makes each flush take that much longer.
func (f *DiskFaults) DelayFlushes(delay time.Duration) { f.flushDelay.Store(int64(delay)) }

// FailWrites sets whether all writes and flushes fail.
func (f *DiskFaults) FailWrites(fails bool) { f.failsWrites.Store(fails) }

// Spoil makes the sector unreadable that holds a byte of a file on this disk. As on a real disk, a write repairs it.
func (f *DiskFaults) Spoil(path string, offset int64) error {
	const (
		fibmap    = 1 // FIBMAP from linux/fs.h
		blockSize = 4096
	)

	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()

	if err := file.Sync(); err != nil {
		return err
	}

	block := int32(offset / blockSize)
	_, _, errno := unix.Syscall(unix.SYS_IOCTL, file.Fd(), fibmap, uintptr(unsafe.Pointer(&block)))
	if errno != 0 || block == 0 {
		return fmt.Errorf("find byte %d of %s on its disk: block %d, error %d", offset, path, block, errno)
	}

	for i := range f.bad {
		if f.bad[i].CompareAndSwap(0, int64(block)*blockSize+offset%blockSize) {
			return unix.Fadvise(int(file.Fd()), 0, 0, unix.FADV_DONTNEED)
		}
	}
	return errors.New("the disk has too many bad sectors")
}

// BadSectors returns the number of sectors that are still unreadable.
func (f *DiskFaults) BadSectors() int { return len(f.badIn(1, 1<<62)) }

func (f *DiskFaults) badIn(offset, length int64) (bad []*atomic.Int64) {
	for i := range f.bad {
		if sector := f.bad[i].Load(); sector != 0 && sector >= offset && sector < offset+length {
			bad = append(bad, &f.bad[i])
		}
	}
	return bad
}

func (f *DiskFaults) write(offset, length int64) error {
	if f.failsWrites.Load() {
		return unix.EIO
	}

	for _, sector := range f.badIn(offset, length) {
		sector.Store(0)
	}
	return nil
}

// MountFaultyDisk is like MountSlowDisk for a disk that is fast until a test gives it a fault. Its file system has no
// journal, whose first failed write would make it read-only until the next mount.
func (c *Cell) MountFaultyDisk(name string) (*DiskFaults, error) {
	if err := c.mountDisk(name, Latency{}, "-O ^has_journal -e continue"); err != nil {
		return nil, err
	}
	return mapFaults(filepath.Join(c.Directory, name) + diskSuffix + faultsSuffix)
}

// DiskFaults returns the control of the host's disk. It has an effect from the boot that follows the first call, because
// that disk costs the host some speed; see HasFaultyDisk.
func (h *Host) DiskFaults() (*DiskFaults, error) { return mapFaults(h.path("disk") + faultsSuffix) }

// HasFaultyDisk reports whether DiskFaults has ever been called for the host.
func (h *Host) HasFaultyDisk() bool {
	_, err := os.Stat(h.path("disk") + faultsSuffix)
	return err == nil
}

// Path returns the name under which this machine reaches a file of the running host.
func (h *Host) Path(name string) (string, error) {
	for pid := range groupProcesses(h.groups()[0]) {
		if filepath.Base(readLink(fmt.Sprintf("/proc/%d/exe", pid))) == "systemd" {
			return fmt.Sprintf("/proc/%d/root%s", pid, name), nil
		}
	}
	return "", fmt.Errorf("%s is not running", h.Name)
}

// attachFaultyDisk gives a boot the FUSE connection that it mounts over its disk. The caller calls release after the boot
// has ended.
func (h *Host) attachFaultyDisk(boot *exec.Cmd) (release func(), err error) {
	connection, err := os.OpenFile("/dev/fuse", os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}

	if err := startDiskServer(connection, h.path("disk"), h.path("disk"), Latency{}); err != nil {
		return nil, errors.Join(err, connection.Close())
	}

	boot.ExtraFiles = []*os.File{connection}
	boot.Env = append(boot.Env, "FAULTY=1")
	return func() { connection.Close() }, nil
}
