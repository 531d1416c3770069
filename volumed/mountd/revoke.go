package mountd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/ratelog"
)

// A process of the host can keep an unmounted file system alive, by having a file or its working directory there. mountd neither
// kills such a process nor waits for it. It shuts ext4 down instead, after which all calls of that process fail.

// See EXT4_IOC_SHUTDOWN in Linux's include/uapi/linux/ext4.h.
const (
	ioctlShutdown = 0x8004587d
	// shutdownSynced first makes every write durable that has returned. EXT4_GOING_FLAGS_LOGFLUSH would leave out cached data.
	shutdownSynced = 0
	shutdownAtOnce = 2
)

const (
	// busyTimeout is how long a detach waits for the kernel to close the device.
	busyTimeout = 3 * time.Second
	// childTimeout limits a child that walks the host's paths, any of which may be on a stalled file system.
	childTimeout = 10 * time.Second
)

func shutDown(directory string, flags int) error {
	if !isMounted(directory) {
		return nil // the ioctl would reach the host's own file system
	}

	root, err := os.Open(mountPoint(directory))
	if err != nil {
		return err
	}
	defer root.Close()

	// The mount may have ended since the first check.
	var status unix.Statx_t
	err = unix.Statx(int(root.Fd()), "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, 0, &status)
	if err != nil || status.Attributes&unix.STATX_ATTR_MOUNT_ROOT == 0 {
		return err
	}
	return os.NewSyscallError("shut down ext4", unix.IoctlSetPointerInt(int(root.Fd()), ioctlShutdown, flags))
}

func isMounted(directory string) bool {
	var root unix.Statx_t
	err := unix.Statx(unix.AT_FDCWD, mountPoint(directory), unix.AT_STATX_DONT_SYNC, 0, &root)
	return err == nil && root.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0
}

// revoke unmounts a volume as planned. Each write that has returned to a process of the host is then durable, and each later
// one fails. wasShown is set if a live directory has had the volume, whose users do not make the holder's own mount busy.
func revoke(directory string, wasShown bool) error {
	if isView(directory) {
		return unmount(directory)
	}

	if !wasShown {
		setDirtyLimit(directory, 0)
		if err := unix.Unmount(mountPoint(directory), 0); !errors.Is(err, unix.EBUSY) {
			return os.NewSyscallError("umount", err)
		}
	}

	if err := shutDown(directory, shutdownSynced); err != nil {
		fmt.Fprintln(os.Stderr, err) // the end of the mount stops those processes too
	}
	return unmount(directory)
}

// stepCut makes all further calls on an aborted mount fail. ext4 would otherwise accept writes until its next commit.
func stepCut(directory, _ string) error {
	if err := shutDown(directory, shutdownAtOnce); err != nil {
		return err
	}

	var root unix.Statx_t
	err := unix.Statx(unix.AT_FDCWD, mountPoint(directory), unix.AT_STATX_DONT_SYNC, 0, &root)
	if err != nil || root.Attributes&unix.STATX_ATTR_MOUNT_ROOT == 0 {
		return nil // the mount has ended
	}

	device, err := privateNode(unix.Mkdev(root.Dev_major, root.Dev_minor))
	if err != nil {
		return err
	}
	defer device.Close()

	return dropCache(device)
}

// dropCache discards the cached blocks of a device that has failed. After its shutdown, ext4 still lists directories from those
// blocks. A backup program in another mount namespace would find every file unchanged, and succeed for ever without opening one.
func dropCache(device *os.File) error {
	return os.NewSyscallError("drop the device's cache", unix.IoctlSetInt(int(device.Fd()), unix.BLKFLSBUF, 0))
}

// stepDropCache is dropCache for the loop device with a path.
func stepDropCache(_, loop string) error {
	device, err := os.Open(loop)
	if err != nil {
		return err
	}
	defer device.Close()

	return dropCache(device)
}

// endListings follows the end of a mount whose file system a process of the host may keep alive. If the loop device has meanwhile
// gone to someone else, that user loses only clean cache.
func endListings(directory, loop string) {
	if _, err := os.Stat(ext4Setting(loop, "")); loop == "" || err != nil {
		return
	}
	if err := runBounded(context.Background(), self("drop-cache", directory, loop)); err != nil {
		ratelog.Warn("processes of the host may still list the files of a mount that has ended", "error", err)
	}
}

// removeAborted removes the mount in a holder's directory, if there is one, after its device has failed.
func removeAborted(directory string) {
	if isMounted(directory) && !isView(directory) {
		for _, step := range []string{"hide", "cut"} {
			if err := runBounded(context.Background(), self(step, directory, "")); err != nil {
				ratelog.Warn("cannot take an aborted mount from the host's processes", "step", step, "error", err)
			}
		}
	}

	_ = unmount(directory) // usually not mounted
}

// runBounded runs a child, and kills it after childTimeout or when ctx ends. A killed child begins no further system call, so the
// caller need not wait for one that is stuck in the kernel.
func runBounded(ctx context.Context, command *exec.Cmd) error {
	ctx, cancel := context.WithTimeoutCause(ctx, childTimeout, fmt.Errorf("a file system has not answered for %v", childTimeout))
	defer cancel()

	bounded := exec.CommandContext(ctx, command.Path)
	bounded.Args, bounded.Env, bounded.Dir = command.Args, command.Env, command.Dir

	result := make(chan stepResult, 1)
	go func() { result <- runStep(bounded) }()

	select {
	case finished := <-result:
		if ctx.Err() == nil {
			return finished.err
		}
	case <-ctx.Done():
		select { // for a mount that the kernel is making at this moment
		case <-result:
		case <-time.After(200 * time.Millisecond):
		}
	}
	return context.Cause(ctx)
}
