package cluster

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/volumed/blockd/fuse"
	"colloid.net/volumed/holder"
)

const (
	slowDiskVariable = "COLLOID_SLOW_DISK"
	slowDiskSize     = 8 << 30
)

// Latency is how long a simulated disk takes for a request. It serves many at a time, and caches writes.
type Latency struct{ Read, Flush time.Duration }

// MountSlowDisk gives a directory of the cell an ext4 on a disk of its own, which is kept in memory until the cell is
// killed. It needs root.
func (c *Cell) MountSlowDisk(name string, latency Latency) error {
	directory := filepath.Join(c.Directory, name)
	device := directory + ".disk"
	if err := os.MkdirAll(directory, 0o755); err != nil {
		return err
	}
	if err := startSlowDisk(device, latency); err != nil {
		return fmt.Errorf("start a slow disk: %w", err)
	}

	const script = `loop=$(losetup --find --show --direct-io=on "$0"); trap 'losetup -d $loop' EXIT
		mkfs.ext4 -q -m 0 -N 50000 -E lazy_itable_init=0,nodiscard $loop
		owner=$(stat -c %u:%g "$1"); mount $loop "$1"; chown $owner "$1"; rmdir "$1/lost+found"`
	output, err := exec.Command("sh", "-ec", script, device, directory).CombinedOutput()
	if err != nil {
		return fmt.Errorf("mount a slow disk: %w: %s", err, output)
	}
	return nil
}

// startSlowDisk serves a file from another process, because one that waits for its own file system cannot be killed.
func startSlowDisk(path string, latency Latency) error {
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		return err
	}

	fd, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	connection := os.NewFile(uintptr(fd), "fuse")
	defer connection.Close()

	options := fmt.Sprintf("fd=%d,rootmode=100000,user_id=0,group_id=0", fd)
	if err := unix.Mount("slow", path, "fuse", 0, options); err != nil {
		return err
	}

	server := exec.Command("/proc/self/exe")
	server.Env = []string{fmt.Sprintf("%s=%d %d", slowDiskVariable, latency.Read, latency.Flush), "GOMAXPROCS=32"}
	server.ExtraFiles = []*os.File{connection}
	if _, err := server.StdinPipe(); err != nil {
		return err
	}
	if err := server.Start(); err != nil {
		return err
	}

	go func() { _ = server.Wait() }() // the users of the disk notice a failure
	return nil
}

// serveSlowDisk returns when the disk is unmounted. It exits together with its parent.
func serveSlowDisk(setting string) (err error) {
	var disk slowDisk
	if _, err := fmt.Sscan(setting, &disk.latency.Read, &disk.latency.Flush); err != nil {
		return err
	}
	if err := holder.PinMounts(); err != nil {
		return err
	}
	if err := unix.SetNonblock(3, true); err != nil {
		return err
	}

	disk.data, err = unix.Mmap(-1, 0, slowDiskSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS|unix.MAP_NORESERVE)
	if err != nil {
		return err
	}

	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		os.Exit(0)
	}()

	fuse.Serve(os.NewFile(3, "fuse"), make([]byte, fuse.MemorySize), disk)
	return nil
}

// slowDisk implements fuse.Device.
type slowDisk struct {
	data    []byte
	latency Latency
}

// sleepExactly avoids time.Sleep, which rounds up to a millisecond.
func sleepExactly(duration time.Duration) {
	left := unix.NsecToTimespec(int64(duration))
	for unix.Nanosleep(&left, &left) == unix.EINTR {
	}
}

func (d slowDisk) Read(p []byte, offset int64) error {
	sleepExactly(d.latency.Read)
	copy(p, d.data[offset:])
	return nil
}

func (d slowDisk) Write(p []byte, offset int64) error {
	copy(d.data[offset:], p)
	return nil
}

func (d slowDisk) Zero(offset, length int64) error {
	clear(d.data[offset:][:length])
	return nil
}

func (d slowDisk) Flush() error {
	sleepExactly(d.latency.Flush)
	return nil
}

func (d slowDisk) Size() (int64, error) { return slowDiskSize, nil }

// ReadRandomly reads pages of a file with direct I/O and the given number of threads, while it calls meanwhile. It keeps
// the file at backing out of the page cache, as if that were much larger than the memory. It returns the reads per second.
func ReadRandomly(path, backing string, depth int, meanwhile func()) (float64, error) {
	cached, err := os.Open(backing)
	if err != nil {
		return 0, err
	}
	defer cached.Close()

	evict := func() error { return unix.Fadvise(int(cached.Fd()), 0, 0, unix.FADV_DONTNEED) }
	if err := errors.Join(cached.Sync(), evict()); err != nil {
		return 0, err
	}

	var done atomic.Bool
	var reads atomic.Int64
	var workers sync.WaitGroup
	failures := make([]error, depth)
	began := time.Now()
	for i := range depth {
		workers.Go(func() { failures[i] = readPages(path, &reads, &done) })
	}
	workers.Go(func() {
		for !done.Load() && evict() == nil {
			time.Sleep(100 * time.Millisecond)
		}
	})

	meanwhile()
	rate := float64(reads.Load()) / time.Since(began).Seconds()
	done.Store(true)
	workers.Wait()
	return rate, errors.Join(failures...)
}

func readPages(path string, reads *atomic.Int64, done *atomic.Bool) error {
	file, err := os.OpenFile(path, os.O_RDONLY|unix.O_DIRECT, 0)
	if err != nil {
		return err
	}
	defer file.Close()

	// Direct I/O needs aligned memory.
	const pageSize = 4096
	page, err := unix.Mmap(-1, 0, pageSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
	if err != nil {
		return err
	}

	size, err := file.Seek(0, io.SeekEnd)
	for err == nil && !done.Load() {
		_, err = file.ReadAt(page, rand.Int64N(size/pageSize)*pageSize)
		reads.Add(1)
	}

	return errors.Join(err, unix.Munmap(page))
}
