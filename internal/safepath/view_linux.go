package safepath

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// InOwnMounts calls work on a thread with a mount namespace of its own. The programs that work starts are in that namespace too, and
// other goroutines are not. The host's mounts and unmounts still reach it, so that it keeps no disk busy.
func InOwnMounts(work func() error) error {
	result := make(chan error)
	var run func()
	run = func() {
		// A goroutine that ends while it is locked takes its thread and that namespace along. The main thread cannot end.
		runtime.LockOSThread()
		if unix.Gettid() != unix.Getpid() {
			result <- unshareFor(work)
			return
		}

		defer runtime.UnlockOSThread()
		isElsewhere := make(chan struct{})
		go func() {
			runtime.LockOSThread()
			close(isElsewhere)
			run()
		}()
		<-isElsewhere
	}

	go run()
	return <-result
}

func unshareFor(work func() error) error {
	if err := unix.Unshare(unix.CLONE_FS | unix.CLONE_NEWNS); err != nil {
		return viewFailure("create a mount namespace", err)
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
		return viewFailure("isolate the mount namespace", err)
	}
	return work()
}

// viewFailure tells a missing privilege or an old kernel from a shortage, which another account could cause.
func viewFailure(operation string, err error) error {
	if slices.Contains([]error{unix.EPERM, unix.EACCES, unix.ENOSYS, unix.EINVAL}, err) {
		return fmt.Errorf("%w: %s: %w", ErrNoView, operation, err)
	}
	return fmt.Errorf("%s: %w", operation, err)
}

// inEmptyDirectory is like InOwnMounts, and covers a directory with an empty one in memory.
func inEmptyDirectory(directory string, work func() error) error {
	return InOwnMounts(func() error {
		if err := unix.Mount("tmpfs", directory, "tmpfs", unix.MS_NOSUID|unix.MS_NODEV, "mode=0700"); err != nil {
			return viewFailure("mount a temporary directory", err)
		}
		return work()
	})
}

// Enter calls work on a thread that has no other files than the snapshot's. After ErrNoView, work has not been called.
func (s Snapshot) Enter(work func() error) error {
	_, _ = time.Now().Zone() // its file is read once, at the first use

	const directory = "/proc" // any that exists
	return inEmptyDirectory(directory, func() error {
		if err := unix.Chroot(directory); err != nil {
			return viewFailure("change the root directory", err)
		}
		if err := unix.Chdir("/"); err != nil {
			return viewFailure("change the working directory", err)
		}

		for path, content := range s {
			above, name := filepath.Split(path) // unlike Dir, it keeps the directory before a ".."
			err := os.MkdirAll(above, 0o700)
			if err == nil && name != "" {
				err = os.WriteFile(path, content, 0o600)
			}
			if err != nil {
				return err
			}
		}
		return work()
	})
}

// Enter calls work on a thread that has the files in a new directory, where no other account can exchange them. The programs that work
// starts see them too. After ErrNoView, work has not been called.
func (s Showing) Enter(work func(directory string) error) error {
	// A descriptor can be mounted only in the namespace in which it was opened.
	trees := map[string]int{}
	for name, h := range s.Files {
		tree, err := unix.OpenTree(int(h.file.Fd()), "", unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_EMPTY_PATH|unix.AT_RECURSIVE)
		if err == unix.EPERM || err == unix.ENOSYS {
			return ErrNoView
		}
		if err != nil {
			return h.failure("mount", err)
		}
		defer unix.Close(tree)

		trees[name] = tree
	}

	directory, err := os.MkdirTemp("", "colloid-")
	if err != nil {
		return err
	}
	defer os.Remove(directory) // in this namespace, it stays empty

	return inEmptyDirectory(directory, func() error {
		for _, name := range slices.Sorted(maps.Keys(trees)) { // a directory before its entries
			if err := s.attach(s.Files[name], trees[name], filepath.Join(directory, name)); err != nil {
				return err
			}
		}
		return work(directory)
	})
}

// attach mounts the tree of a file at a path, which may be that of a link in an earlier tree.
func (s Showing) attach(h *Handle, tree int, path string) error {
	attributes := unix.MountAttr{Propagation: unix.MS_SLAVE}
	if !s.FollowsLinks {
		attributes.Attr_set = unix.MOUNT_ATTR_NOSYMFOLLOW
	}
	if err := unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH|unix.AT_RECURSIVE, &attributes); err != nil {
		return viewFailure("restrict the mount of "+h.Path, err)
	}

	err := os.MkdirAll(filepath.Dir(path), 0o700)
	switch {
	case err != nil:
	case h.Info.IsDir():
		err = unix.Mkdir(path, 0o700)
	default:
		err = unix.Mknod(path, unix.S_IFREG|0o600, 0)
	}

	if err == nil || errors.Is(err, unix.EEXIST) {
		err = unix.MoveMount(tree, "", unix.AT_FDCWD, path, unix.MOVE_MOUNT_F_EMPTY_PATH)
	}
	if err != nil {
		return h.failure("mount", err) // no ErrNoView, because another account can cause it
	}
	return nil
}
