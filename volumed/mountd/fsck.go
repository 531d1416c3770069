package mountd

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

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
		return 0, fmt.Errorf("identify the loop device: %w", err)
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

// stepCheck checks a view, or a volume that is detached. Its journal must be replayed first, as after a power cut.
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

// stepRepair repairs a volume that is detached.
func stepRepair(_, _ string) error {
	loop, err := attachLoop()
	if err != nil {
		return err
	}
	defer loop.Close()

	var v verdict
	if _, err := e2fsck(loop, &v, "-f", "-y"); err != nil {
		return err
	}
	return v.conclude(loop)
}

// stepDetach returns once the kernel has let go of the file system. An open file or another mount namespace keeps
// it alive after an unmount, and it would then overwrite the new data. The step then fails with holder.ErrBusy.
func stepDetach(directory, wasShown string) error {
	var parent, root unix.Stat_t
	if err := errors.Join(unix.Stat(directory, &parent), unix.Stat(mountPoint(directory), &root)); err != nil {
		return fmt.Errorf("examine the mount point: %w", err)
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
	if err := revoke(directory, wasShown == "true"); err != nil {
		return err
	}

	// A container that has mounted the host's root can have a copy of the mount. Removing the mount point detaches all copies.
	if unix.Rmdir(mountPoint(directory)) == nil {
		if err := os.Mkdir(mountPoint(directory), 0o700); err != nil {
			return err
		}
	}

	for began := time.Now(); time.Since(began) < busyTimeout; time.Sleep(20 * time.Millisecond) {
		exclusive, err := os.OpenFile(fmt.Sprint("/proc/self/fd/", node.Fd()), os.O_RDONLY|os.O_EXCL, 0)
		if err == nil {
			return exclusive.Close()
		}
	}

	return holder.ErrBusy
}
