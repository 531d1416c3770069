package mountd

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"colloid.net/internal/ratelog"
	"colloid.net/volumed/holder"
)

const (
	// trimInterval is the time between the trims of a volume that is being written. trimIntervalShort takes its place
	// while the hosts have less room than the deleted data takes.
	trimInterval      = 30 * time.Second
	trimIntervalShort = time.Second
	// trimRange is the part of the device that one call trims, and trimStepTime how long a step begins further calls. Growth,
	// unmounting and views wait for the step.
	trimRange    = 1 << 30
	trimStepTime = time.Second
	// trimUnmountTime is the same for the trim before an unmount, which needs trimUnmountMin bytes of deleted data.
	trimUnmountTime = 5 * time.Second
	trimUnmountMin  = 32 << 20
	// trimLengthMin is the shortest run of free blocks to trim, in bytes. Shorter ones cannot free one of blockd's extents.
	trimLengthMin = holder.ExtentSize
	// discardInterval is the least time between two discards that blockd has ordered.
	discardInterval = 2 * time.Second
)

// trimmer schedules the discarding of a file system's free blocks, which gives their space back on all replicas. The mount
// option discard would not do: it reports each file by itself, and an extent is freed only when it is discarded whole.
type trimmer struct {
	offset   int64     // of the next range; 0 between two passes
	finished time.Time // when the last pass ended
	written  uint64    // ext4's count of written data when that pass began
	hasBegun bool      // there has been a pass
}

// isTrimDue reports whether the next step of a trim should run. The caller then starts it.
func (k *keeper) isTrimDue() bool {
	t := &k.trimmer
	if k.isView() || k.access.hasView.Load() {
		return false // a view would have to save the discarded data
	}
	if t.offset > 0 {
		return true
	}

	room := k.limiter.room
	interval := trimInterval
	if deleted := room.Allocated - k.report.Used; room.Capacity-room.Allocated < deleted {
		interval = trimIntervalShort
	}
	if time.Since(t.finished) < interval {
		return false
	}

	// Blocks become free with a commit of the journal, so an idle volume has no new ones.
	written, err := k.writtenKiB.read(ext4Setting(k.loop, "session_write_kbytes"))
	if err == nil && t.hasBegun && written == t.written {
		return false
	}

	t.hasBegun = true
	t.written = written
	return true
}

// advance moves on after a step with the given output. A step that has failed ends the pass.
func (t *trimmer) advance(output string) {
	t.offset = 0
	_, _ = fmt.Sscan(output, &t.offset)
	t.finished = time.Now()
}

// trimsAbove returns an argument of stepUnmount: if fewer bytes are in use, the rest is worth a trim.
func (k *keeper) trimsAbove() int64 {
	if k.isView() || k.report.Released || k.report.FileSystem != holder.FileSystemOK {
		return 0
	}
	return k.limiter.room.Allocated - journalSize(k.report.Size) - trimUnmountMin
}

// trimBeforeUnmount gives back the space of a workload that has deleted files just before it exited.
func trimBeforeUnmount(directory string, threshold int64) {
	var fs unix.Statfs_t
	if unix.Statfs(mountPoint(directory), &fs) == nil && int64(fs.Blocks-fs.Bfree)*blockSize < threshold {
		if _, err := trimFrom(directory, 0, trimUnmountTime); err != nil {
			ratelog.Warn("cannot give back the space of deleted files before the next mount", "error", err)
		}
	}
}

// stepTrim discards free blocks from an offset in bytes on, and prints where the next step should continue.
func stepTrim(directory, offset string) error {
	start, err := strconv.ParseUint(offset, 10, 64)
	if err != nil {
		return fmt.Errorf("parse the offset: %w", err)
	}

	next, err := trimFrom(directory, start, trimStepTime)
	if err != nil {
		return err
	}
	_, err = fmt.Println(next)
	return err
}

// trimFrom trims for some time. It returns the offset of the rest, or 0 if there is none.
func trimFrom(directory string, start uint64, duration time.Duration) (next uint64, err error) {
	for began := time.Now(); time.Since(began) < duration; start += trimRange {
		err := trim(directory, start, trimRange, trimLengthMin)
		if errors.Is(err, unix.EINVAL) && start > 0 { // the range begins beyond the end
			return 0, nil
		}
		if err != nil {
			return 0, err
		}
	}
	return start, nil
}

// stepDiscard discards every free block in a range, which is given as an offset and a length in bytes.
func stepDiscard(directory, argument string) error {
	var start, length uint64
	if _, err := fmt.Sscan(argument, &start, &length); err != nil {
		return fmt.Errorf("parse the range: %w", err)
	}

	// ext4 skips the block groups that it has trimmed before, unless the minimum is lower than in the previous call.
	length = min(length, trimRange)
	return errors.Join(trim(directory, start, length, trimLengthMin), trim(directory, start, length, 0))
}

func trim(directory string, start, length, lengthMin uint64) error {
	root, err := os.Open(mountPoint(directory))
	if err != nil {
		return err
	}
	defer root.Close()

	const fitrim = 0xc0185879
	request := struct{ start, length, lengthMin uint64 }{start, length, lengthMin}
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, root.Fd(), fitrim, uintptr(unsafe.Pointer(&request))); errno != 0 {
		return fmt.Errorf("at byte %d: %w", start, errno)
	}

	return nil
}
