package testenv

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// MountDisk creates a directory, and mounts a small file system of its own there until the test ends.
func MountDisk(t testing.TB, directory string) {
	t.Helper()
	Needs(t, BlockDevices)

	const script = `mkdir -p "$1"; truncate -s 2G "$2"; mkfs.ext4 -q -J size=4 "$2"; mount -o loop,noinit_itable "$2" "$1"`
	command := exec.Command("sh", "-ec", script, "sh", directory, filepath.Join(t.TempDir(), "disk"))
	if err := run(command); err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() { _ = unix.Unmount(directory, unix.MNT_DETACH) })
}

// Freeze makes every write to a directory of MountDisk wait until thaw is called, or the test ends.
func Freeze(t testing.TB, directory string) (thaw func()) {
	t.Helper()

	// A process of its own thaws the file system even if the test is killed.
	command := exec.Command("sh", "-ec", `mountpoint -q "$1"; fsfreeze -f "$1"; echo; cat; fsfreeze -u "$1"`, "sh", directory)
	command.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	input, inputErr := command.StdinPipe()
	output, outputErr := command.StdoutPipe()
	if err := errors.Join(inputErr, outputErr); err != nil {
		t.Fatal(err)
	}
	if err := command.Start(); err != nil {
		t.Fatal(err)
	}

	thaw = sync.OnceFunc(func() {
		input.Close()
		_ = command.Wait()
	})
	t.Cleanup(thaw)

	if _, err := output.Read(make([]byte, 1)); err != nil {
		t.Fatalf("cannot freeze %s: %v", directory, err)
	}
	return thaw
}

// Obstruct makes every change to a file or directory on a disk of MountDisk fail, until lift is called. It follows the file
// through a rename of its parent.
func Obstruct(t testing.TB, path string) (lift func()) {
	t.Helper()
	const immutable = 0x10 // FS_IMMUTABLE_FL

	file, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}

	flags, err := unix.IoctlGetInt(int(file.Fd()), unix.FS_IOC_GETFLAGS)
	if err == nil {
		err = unix.IoctlSetPointerInt(int(file.Fd()), unix.FS_IOC_SETFLAGS, flags|immutable)
	}
	if err != nil {
		t.Fatalf("make %s immutable: %v", path, err)
	}

	lift = sync.OnceFunc(func() {
		_ = unix.IoctlSetPointerInt(int(file.Fd()), unix.FS_IOC_SETFLAGS, flags)
		file.Close()
	})
	t.Cleanup(lift)

	// A daemon may have replaced the file before it became immutable.
	obstructed, _ := file.Stat()
	if current, err := os.Stat(path); err == nil && !os.SameFile(current, obstructed) {
		lift()
		return Obstruct(t, path)
	}
	return lift
}
