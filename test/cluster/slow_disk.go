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
	diskSuffix       = ".disk"   // follows the name of a directory in that of its disk
	faultsSuffix     = ".faults" // follows the name of a disk in that of its DiskFaults
)

// Latency is how long a simulated disk takes for a request. It serves many at a time, and caches writes.
type Latency struct {
	Read, Flush time.Duration
	// These limit reads and writes together, unless they are 0.
	BytesPerSecond, OperationsPerSecond int64
}

// MountSlowDisk gives a directory of the cell an ext4 on a disk of its own, which is kept in memory until the cell is
// killed. It needs root.
func (c *Cell) MountSlowDisk(name string, latency Latency) error {
	return c.mountDisk(name, latency, "")
}

func (c *Cell) mountDisk(name string, latency Latency, mkfsOptions string) error {
	directory := filepath.Join(c.Directory, name)
	device := directory + diskSuffix
	if err := os.MkdirAll(directory, 0o755); err != nil {
		return err
	}
	if err := startSlowDisk(device, latency); err != nil {
		return fmt.Errorf("start a slow disk: %w", err)
	}

	const script = `loop=$(losetup --find --show --direct-io=on "$0"); trap 'losetup -d $loop' EXIT
		mkfs.ext4 -q -m 0 -N 50000 -E lazy_itable_init=0,nodiscard $2 $loop
		owner=$(stat -c %u:%g "$1"); mount $loop "$1"; chown $owner "$1"; rmdir "$1/lost+found"`
	output, err := exec.Command("sh", "-ec", script, device, directory, mkfsOptions).CombinedOutput()
	if err != nil {
		return fmt.Errorf("mount a slow disk: %w: %s", err, output)
	}

	LiftDirtyLimits(directory)
	return nil
}

// startSlowDisk mounts a file that plays a disk.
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

	return startDiskServer(connection, path, "", latency)
}

// startDiskServer serves a FUSE connection from another process, because one that waits for its own file system cannot be
// killed. The data is in the file platter, or in memory if that is "".
func startDiskServer(connection *os.File, path, platter string, latency Latency) error {
	server := exec.Command("/proc/self/exe", path+faultsSuffix, platter)
	setting := fmt.Sprintf("%d %d %d %d", latency.Read, latency.Flush, latency.BytesPerSecond, latency.OperationsPerSecond)
	server.Env = []string{slowDiskVariable + "=" + setting, "GOMAXPROCS=32"}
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
func serveSlowDisk(setting, faults, platter string) (err error) {
	disk := slowDisk{bytes: new(throttle), operations: new(throttle)}
	if _, err := fmt.Sscan(setting, &disk.latency.Read, &disk.latency.Flush, &disk.bytes.rate, &disk.operations.rate); err != nil {
		return err
	}
	if err := holder.PinMounts(); err != nil {
		return err
	}
	if err := unix.SetNonblock(3, true); err != nil {
		return err
	}

	disk.faults, err = mapFaults(faults)
	if err != nil {
		return err
	}
	disk.data, err = mapPlatter(platter)
	if err != nil {
		return err
	}

	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		os.Exit(0)
	}()

	awaitMount(3)
	fuse.Serve(os.NewFile(3, "fuse"), make([]byte, fuse.MemorySize), disk)
	return nil
}

func mapPlatter(path string) ([]byte, error) {
	if path == "" {
		return unix.Mmap(-1, 0, slowDiskSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS|unix.MAP_NORESERVE)
	}

	file, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	defer file.Close()

	size, err := file.Seek(0, io.SeekEnd)
	if err != nil {
		return nil, err
	}
	return unix.Mmap(int(file.Fd()), 0, int(size), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
}

// awaitMount waits for the first request on a FUSE connection. Until it is mounted, a poll fails at once.
func awaitMount(fd int32) {
	for request := []unix.PollFd{{Fd: fd, Events: unix.POLLIN}}; request[0].Revents&unix.POLLIN == 0; time.Sleep(5 * time.Millisecond) {
		_, _ = unix.Poll(request, 0) // tried again
	}
}

// slowDisk implements fuse.Device.
type slowDisk struct {
	data    []byte
	latency Latency
	faults  *DiskFaults

	bytes, operations *throttle
}

// throttle is a token bucket.
type throttle struct {
	rate int64 // per second; 0 for no limit

	mutex sync.Mutex
	paid  time.Time // when the requests so far are paid for
}

// reserve returns how long a request of the given cost has to wait.
func (t *throttle) reserve(cost int64) time.Duration {
	const burst = 100 * time.Millisecond
	if t.rate == 0 {
		return 0
	}

	t.mutex.Lock()
	defer t.mutex.Unlock()

	now := time.Now()
	wait := max(t.paid.Sub(now), -burst) + time.Duration(cost)*time.Second/time.Duration(t.rate)
	t.paid = now.Add(wait)
	return wait
}

// admit waits until the disk's limits allow a request.
func (d slowDisk) admit(bytes int) {
	if wait := max(d.bytes.reserve(int64(bytes)), d.operations.reserve(1)); wait > 0 {
		sleepExactly(wait)
	}
}

// sleepExactly avoids time.Sleep, which rounds up to a millisecond.
func sleepExactly(duration time.Duration) {
	left := unix.NsecToTimespec(int64(duration))
	for unix.Nanosleep(&left, &left) == unix.EINTR {
	}
}

func (d slowDisk) Read(p []byte, offset int64) error {
	d.admit(len(p))
	sleepExactly(d.latency.Read)
	if len(d.faults.badIn(offset, int64(len(p)))) > 0 {
		return unix.EIO
	}

	copy(p, d.data[offset:])
	return nil
}

func (d slowDisk) Write(p []byte, offset int64) error {
	d.admit(len(p))
	if err := d.faults.write(offset, int64(len(p))); err != nil {
		return err
	}

	copy(d.data[offset:], p)
	return nil
}

func (d slowDisk) Zero(offset, length int64) error {
	d.admit(0)
	if err := d.faults.write(offset, length); err != nil {
		return err
	}

	// The advice punches a hole into a file, but fails for private memory, and would round a part of a page up.
	part := d.data[offset:][:length]
	if length%int64(os.Getpagesize()) != 0 || unix.Madvise(part, unix.MADV_REMOVE) != nil {
		clear(part)
	}
	return nil
}

func (d slowDisk) Flush() error {
	sleepExactly(d.latency.Flush + time.Duration(d.faults.flushDelay.Load()))
	return d.faults.write(0, 0)
}

func (d slowDisk) Size() (int64, error) { return int64(len(d.data)), nil }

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
