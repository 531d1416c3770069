package mountd

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/diskbudget"
	"colloid.net/internal/safepath"
	"colloid.net/volumed/holder"
)

const (
	// checkerID is the user and group of e2fsck, which parses what another cell wrote. It is in a range that systemd's
	// UIDS-GIDS.md leaves unused, so no other process can reach the device through it.
	checkerID = 65529
	// Exit statuses of e2fsck(8).
	fsckUncorrected = 4
	fsckOperational = 8 // as when it finds no superblock
)

// verdict is the output of the steps that run e2fsck.
type verdict struct {
	Clean  bool
	Output []byte
}

// Write keeps the beginning of e2fsck's output.
func (v *verdict) Write(p []byte) (int, error) {
	room := holder.CheckOutputMax - len(v.Output)
	switch {
	case len(p) <= room:
		v.Output = append(v.Output, p...)
	case room >= 0:
		v.Output = fmt.Appendf(v.Output, "%s\n(the rest is left out)\n", p[:room])
	}
	return len(p), nil
}

// privateNode returns a node for a block device that belongs to the checker and is in no directory.
func privateNode(device uint64) (*os.File, error) {
	mount, err := mountDetached("tmpfs", 0)
	if err != nil {
		return nil, err
	}
	defer unix.Close(mount)

	const name = "device"
	if err := unix.Mknodat(mount, name, unix.S_IFBLK|0o600, int(device)); err != nil {
		return nil, fmt.Errorf("create a device node: %w", err)
	}
	if err := unix.Fchownat(mount, name, checkerID, checkerID, 0); err != nil {
		return nil, fmt.Errorf("hand over a device node: %w", err)
	}

	return os.Open(fmt.Sprintf("/proc/self/fd/%d/%s", mount, name))
}

// e2fsck runs that program on a loop device without privileges, and returns its exit status.
func e2fsck(loop *os.File, output io.Writer, options ...string) (status int, err error) {
	mkfs, err := findMkfs()
	if err != nil {
		return 0, err
	}

	var stat unix.Stat_t
	if err := unix.Fstat(int(loop.Fd()), &stat); err != nil {
		return 0, err
	}
	node, err := privateNode(stat.Rdev)
	if err != nil {
		return 0, err
	}
	defer node.Close()

	command := exec.Command(filepath.Join(filepath.Dir(mkfs), "e2fsck"), append(options, "/proc/self/fd/3")...)
	command.ExtraFiles = []*os.File{node}
	command.Env = []string{"E2FSCK_CONFIG=/dev/null"}
	command.Stdout = output
	command.Stderr = output
	command.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: checkerID, Gid: checkerID}}

	err = command.Run()
	status = command.ProcessState.ExitCode()
	if status < 0 || status > fsckUncorrected|fsckOperational|1 {
		return 0, fmt.Errorf("e2fsck: %w", err)
	}

	// A device that has failed looks like a damaged file system.
	return status, loop.Sync()
}

// conclude checks a file system without changing it, and prints the verdict.
func (v *verdict) conclude(loop *os.File) error {
	status, err := e2fsck(loop, v, "-f", "-n")
	if err != nil {
		return err
	}

	v.Clean = status == 0
	return json.NewEncoder(os.Stdout).Encode(v)
}

// stepCheck checks a view. Its journal must be replayed first, as after a power cut.
func stepCheck(_, _ string) error {
	loop, err := attachLoop()
	if err != nil {
		return err
	}
	defer loop.Close()

	// The replay would silently replace a damaged journal, and so hide it from the check.
	status, err := e2fsck(loop, io.Discard, "-n", "-E", "journal_only")
	if err == nil && status&fsckOperational == 0 {
		_, err = e2fsck(loop, io.Discard, "-p", "-E", "journal_only")
	}
	if err != nil {
		return err
	}

	return new(verdict).conclude(loop)
}

// stepRepair unmounts the volume, and carries out an encoded repairPlan.
func stepRepair(directory, argument string) error {
	var plan repairPlan
	if err := json.Unmarshal([]byte(argument), &plan); err != nil {
		return err
	}
	if err := unmountEverywhere(directory); err != nil {
		return err
	}

	loop, err := attachLoop()
	if err != nil {
		return err
	}
	defer loop.Close()

	var v verdict
	if plan.Undo != "" {
		if err := saveDevice(loop, plan.Undo, &v); err != nil {
			return fmt.Errorf("nothing was changed: %w", err)
		}
	}

	if plan.Revert != "" {
		err = revertDevice(loop, plan.Revert)
	} else {
		_, err = e2fsck(loop, &v, "-f", "-y")
	}
	if err != nil {
		return err
	}

	return v.conclude(loop)
}

// unmountEverywhere returns once the kernel has let go of the file system. An open file or another mount namespace keeps
// it alive after an unmount, and it would then overwrite the repairs.
func unmountEverywhere(directory string) error {
	var parent, root unix.Stat_t
	if err := errors.Join(unix.Stat(directory, &parent), unix.Stat(mountPoint(directory), &root)); err != nil {
		return err
	}
	if root.Dev == parent.Dev {
		return nil
	}

	node, err := privateNode(root.Dev)
	if err != nil {
		return err
	}
	defer node.Close()

	_ = stepSync(directory, "") // fails if the journal has been aborted
	if err := unix.Unmount(mountPoint(directory), unix.MNT_DETACH); err != nil {
		return err
	}

	for began := time.Now(); time.Since(began) < releaseTimeout; time.Sleep(100 * time.Millisecond) {
		exclusive, err := os.OpenFile(fmt.Sprint("/proc/self/fd/", node.Fd()), os.O_RDONLY|os.O_EXCL, 0)
		if err == nil {
			return exclusive.Close()
		}
	}

	return errors.New("nothing was changed, because a process on the host still uses the volume: stop it first")
}

// checkRoom fails unless a directory's disk can take some bytes of a device's copy.
func checkRoom(directory string, bytes int64) error {
	disk, err := diskbudget.Measure(directory)
	if err == nil && disk.Room(diskbudget.Volumes) < bytes {
		return errors.New("the host's disk has no room for a copy of the volume; free some space, or do without the copy with --no-undo")
	}
	return err
}

// pieceSize divides the size of every device.
const pieceSize = 256 << 10

// openBacking opens the file behind a step's loop device, which unlike that device knows where it has only zeros.
func openBacking() (*os.File, error) { return os.Open(fmt.Sprint("/proc/self/fd/", stepMountFD)) }

// piecesWithData returns the offsets of the pieces of a range, except where all the files have holes.
func piecesWithData(start, end int64, files ...*os.File) iter.Seq[int64] {
	return func(yield func(int64) bool) {
		for offset := start; offset < end; offset += pieceSize {
			next := end
			for _, file := range files {
				found, err := file.Seek(offset, unix.SEEK_DATA)
				if err == nil {
					next = min(next, found)
				} else if !errors.Is(err, unix.ENXIO) {
					next = offset
				}
			}

			if next >= end {
				return
			}

			offset += max(0, next-offset) / pieceSize * pieceSize
			if !yield(offset) {
				return
			}
		}
	}
}

// saveDevice writes a durable, sparse copy of a device. Saving only the blocks that a repair changes would not do, because
// they no longer fit the rest once a workload has written to the volume.
func saveDevice(device *os.File, path string, warnings io.Writer) error {
	size, err := device.Seek(0, io.SeekEnd)
	if err != nil {
		return err
	}

	directory := filepath.Dir(path)
	draft, err := os.OpenFile(filepath.Join(directory, "before-fsck.draft"), os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	defer os.Remove(draft.Name())
	defer draft.Close()

	backing, err := openBacking()
	if err != nil {
		return err
	}
	defer backing.Close()

	piece, zeros := make([]byte, pieceSize), make([]byte, pieceSize)
	for offset := range piecesWithData(0, size, backing) {
		if err := salvage(device, piece, offset, warnings); err != nil {
			return err
		}
		if bytes.Equal(piece, zeros) {
			continue
		}

		if err := checkRoom(directory, pieceSize); err != nil {
			return err
		}
		if _, err := draft.WriteAt(piece, offset); err != nil {
			return err
		}
	}

	if err := errors.Join(draft.Truncate(size), draft.Sync()); err != nil {
		return err
	}
	if err := os.Rename(draft.Name(), path); err != nil {
		return err
	}

	return errors.Join(safepath.SyncDirectory(directory), safepath.SyncDirectory(filepath.Dir(directory)))
}

// revertDevice writes a copy from saveDevice back. The superblock is erased first and written last, so that an
// interruption leaves a volume that is reported as damaged, and not a mixture that mounts.
func revertDevice(device *os.File, path string) error {
	// volumed can write to this directory, and must not get another file's content this way.
	saved, err := os.OpenFile(path, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err != nil {
		return fmt.Errorf("nothing was changed: %w", err)
	}
	defer saved.Close()

	size, err := checkCopy(device, saved)
	if err != nil {
		return fmt.Errorf("nothing was changed: %s: %w", filepath.Base(path), err)
	}

	if _, err := device.WriteAt(make([]byte, blockSize), 0); err != nil {
		return err
	}
	if err := device.Sync(); err != nil {
		return err
	}
	if err := copyDifferences(device, saved, blockSize, size); err != nil {
		return err
	}

	return copyDifferences(device, saved, 0, blockSize)
}

// checkCopy returns the size of a copy, or an error if it cannot be one of the device, which may have grown since.
func checkCopy(device, saved *os.File) (size int64, err error) {
	capacity, capacityErr := device.Seek(0, io.SeekEnd)
	size, sizeErr := saved.Seek(0, io.SeekEnd)
	block := make([]byte, superblockSize)
	_, readErr := saved.ReadAt(block, superblockOffset)
	if err := errors.Join(capacityErr, sizeErr, readErr); err != nil {
		return 0, err
	}

	needed, _ := parseSuperblock(block) // the superblock may be what was damaged
	if size > capacity || size < needed || size%pieceSize != 0 {
		return 0, errors.New("it is truncated, or larger than the volume")
	}
	return size, nil
}

// copyDifferences durably makes a range of a device equal to that of a file. Skipping equal pieces spares the replicas
// most of the volume.
func copyDifferences(device, saved *os.File, start, end int64) error {
	backing, err := openBacking()
	if err != nil {
		return err
	}
	defer backing.Close()

	wanted, present := make([]byte, pieceSize), make([]byte, pieceSize)
	for offset := range piecesWithData(start, end, backing, saved) {
		length := min(pieceSize, end-offset)
		if _, err := saved.ReadAt(wanted[:length], offset); err != nil {
			return err
		}

		_, err := device.ReadAt(present[:length], offset)
		if err == nil && bytes.Equal(wanted[:length], present[:length]) {
			continue
		}
		if _, err := device.WriteAt(wanted[:length], offset); err != nil {
			return err
		}
	}

	return device.Sync()
}

// salvage reads from a device, with zeros for the blocks that no replica has intact.
func salvage(device *os.File, p []byte, offset int64, warnings io.Writer) error {
	if _, err := device.ReadAt(p, offset); err == nil {
		return nil
	}

	for at := int64(0); at < int64(len(p)); at += blockSize {
		block := p[at:][:blockSize]
		if _, err := device.ReadAt(block, offset+at); err != nil {
			clear(block)
			fmt.Fprintf(warnings, "block %d is unreadable, and is zero in the copy\n", (offset+at)/blockSize)
		}
	}

	return device.Sync() // fails if the whole device has
}
