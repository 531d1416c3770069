package mountd

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	trimInterval = 7 * 24 * time.Hour
	// trimRange is the part of the device that one step trims. Growth and unmounting wait for the step.
	trimRange = 1 << 30
	// trimLengthMin is the shortest run of free blocks to trim, in bytes. Shorter ones would rarely clear one of blockd's extents.
	trimLengthMin = 256 << 10
	// discardInterval is the least time between two discards that blockd has ordered.
	discardInterval = 2 * time.Second
	// fileTrimmed is in a group's directory. Its time of modification is that of the last trim on this host.
	fileTrimmed = "trimmed"
)

// trimmer schedules the discarding of a file system's free blocks. The replicas then hold zeros in place of deleted data,
// which a new replica need not receive and a scrub need not compare.
type trimmer struct {
	stamp  string
	offset int64 // of the next range
}

func newTrimmer(directory string) trimmer {
	return trimmer{stamp: filepath.Join(directory, fileTrimmed)}
}

func (t *trimmer) isDue() bool {
	info, err := os.Stat(t.stamp)
	if err != nil {
		t.restart()
		return false
	}
	return time.Since(info.ModTime()).Abs() > trimInterval
}

// advance moves on after a step, whether that has succeeded or not.
func (t *trimmer) advance(size int64) {
	t.offset += trimRange
	if t.offset >= size {
		t.restart()
	}
}

func (t *trimmer) restart() {
	t.offset = 0
	// Without the file no trim is due. Unlike writing it, removing it works on a full disk.
	_ = os.Remove(t.stamp)
	_ = os.WriteFile(t.stamp, nil, 0o600)
}

// stepTrim discards the free blocks in the range that starts at an offset in bytes.
func stepTrim(directory, offset string) error {
	start, err := strconv.ParseUint(offset, 10, 64)
	if err != nil {
		return err
	}
	return trim(directory, start, trimRange, trimLengthMin)
}

// stepDiscard discards every free block in a range, which is given as an offset and a length in bytes.
func stepDiscard(directory, argument string) error {
	var start, length uint64
	if _, err := fmt.Sscan(argument, &start, &length); err != nil {
		return err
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
