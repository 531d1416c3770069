package live

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"colloid.net/cli/asroot"
	"colloid.net/cli/client"
	"colloid.net/internal/hostaccess"
	"colloid.net/internal/livedir"
	"colloid.net/internal/safepath"
)

// lockPath orders the commands that change the list.
const lockPath = "/run/colloid-directories.lock"

// host is root's view of this machine during one request.
type host struct {
	request
	ctx   context.Context
	app   *client.App
	list  livedir.List
	table hostaccess.Mounts
}

// perform carries out a request as root.
func (r request) perform(ctx context.Context, a *client.App) (done response, err error) {
	unlock, err := asroot.Lock(ctx, lockPath, asroot.Exclusive)
	if err != nil {
		return done, err
	}
	defer unlock()

	h := &host{request: r, ctx: ctx, app: a}
	h.list, err = Read(a)
	if err != nil {
		return done, err
	}
	h.table, err = hostaccess.LocalMounts()
	if err != nil {
		return done, err
	}

	switch {
	case r.Detaches:
		done.Disarmed, err = h.detach()
	case r.OnlyChecks:
		done.IsMissing = isMissing(r.Path)
		done.HasOldHolder = h.checkHolder() != nil
		done.Link, err = h.check()
	default:
		done.Original, err = h.attach()
	}
	return done, err
}

// writeList replaces the list, and has the guards mounted at each boot for as long as it has entries.
func (h *host) writeList(list livedir.List) error {
	// With --root, systemctl changes the links by itself. A running systemd that did so would ask for a reload at each later command.
	if len(list) > 0 {
		if err := h.run("systemctl", "--quiet", "--root=/", "enable", guardUnit); err != nil {
			return err
		}
		if err := h.run("sync", "--file-system", "/etc/systemd/system"); err != nil {
			return err
		}
	}

	if err := list.Write(listPath(h.app)); err != nil {
		return fmt.Errorf("write the list of live directories: %w", err)
	}
	if len(list) == 0 {
		_ = h.run("systemctl", "--quiet", "--root=/", "disable", guardUnit) // without the list, the unit does nothing
	}
	return nil
}

func (h *host) command(name string, arguments ...string) *exec.Cmd {
	return exec.CommandContext(h.ctx, "/usr/bin/env", append([]string{"PATH=" + asroot.SystemPath, name}, arguments...)...)
}

func (h *host) run(name string, arguments ...string) error {
	_, err := outputOf(h.command(name, arguments...))
	return err
}

// outputOf runs a command. Its error has the first line of the command's own.
func outputOf(command *exec.Cmd) ([]byte, error) {
	var problems strings.Builder
	command.Stderr = &problems

	output, err := command.Output()
	if first, _, _ := strings.Cut(problems.String(), "\n"); err != nil && first != "" {
		return nil, errors.New(first)
	}
	return output, err
}

// entry is a name in an open directory. Whoever owns the project may rename its directories meanwhile, but cannot redirect root.
type entry struct {
	parent *os.File
	name   string
}

func openEntry(path string) (entry, error) {
	parent, err := safepath.OpenDirectory(filepath.Dir(path))
	return entry{parent, filepath.Base(path)}, err
}

func (e entry) fd() int { return int(e.parent.Fd()) }

func (e entry) path() string { return filepath.Join(e.parent.Name(), e.name) }

// pinned returns a path through the open parent.
func (e entry) pinned() string { return filepath.Join(livedir.PathOf(e.parent), e.name) }

// open opens the directory with the entry's name.
func (e entry) open() (*os.File, error) {
	fd, err := unix.Openat(e.fd(), e.name, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: e.path(), Err: err}
	}
	return os.NewFile(uintptr(fd), e.path()), nil
}

// syncParent makes the changes to the entry durable.
func (e entry) syncParent() error {
	parent, err := entry{e.parent, "."}.open()
	if err != nil {
		return err
	}
	defer parent.Close()

	return os.NewSyscallError("syncfs", unix.Syncfs(int(parent.Fd())))
}

// flagImmutable is FS_IMMUTABLE_FL; see ioctl_iflags(2).
const flagImmutable = 0x10

func setImmutable(directory *os.File, isImmutable bool) error {
	flags, err := unix.IoctlGetUint32(int(directory.Fd()), unix.FS_IOC_GETFLAGS)
	if err == nil {
		flags &^= flagImmutable
		if isImmutable {
			flags |= flagImmutable
		}
		err = unix.IoctlSetPointerInt(int(directory.Fd()), unix.FS_IOC_SETFLAGS, int(flags))
	}
	if err != nil {
		return fmt.Errorf("change the immutable attribute of %s: %w", directory.Name(), err)
	}
	return nil
}

// errNoStub means that a directory has something of its own.
var errNoStub = errors.New("it is not the stub of a live directory")

// openStub opens a stub on which nothing is mounted. An interrupted command may have left it mutable.
func (e entry) openStub() (*os.File, error) {
	stub, err := e.open()
	if err != nil {
		return nil, err
	}

	var status unix.Stat_t
	names, _ := stub.Readdirnames(1)
	isRootsOwn := unix.Fstat(int(stub.Fd()), &status) == nil && status.Mode&0o7777 == 0 && status.Uid == 0
	if !isRootsOwn || len(names) > 0 {
		stub.Close()
		return nil, errNoStub
	}
	return stub, nil
}

// beneath calls work in a mount namespace in which no live directory is mounted on a path. work gets the entry at that path.
//
// Linux refuses to rename or remove a directory only if it is a mount point in the caller's own namespace. The rest of the host
// therefore keeps its guard until the very call that replaces the stub, and never sees that empty directory.
func beneath(path string, work func(entry) error) error {
	return safepath.InOwnMounts(func() error { return workBeneath(path, work) })
}

func workBeneath(path string, work func(entry) error) error {
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return fmt.Errorf("isolate the mount namespace: %w", err)
	}

	for range 2 { // the volume and the guard
		if err := livedir.Unmount(path); err != nil && !errors.Is(err, unix.EINVAL) {
			return err
		}
	}

	e, err := openEntry(path)
	if err != nil {
		return err
	}
	defer e.parent.Close()

	return work(e)
}

// removeStub removes the stub at a path, and with it all mounts on it.
func removeStub(path string) error {
	return replaceStub(path, func(e entry) error { return unix.Unlinkat(e.fd(), e.name, unix.AT_REMOVEDIR) })
}

// replaceStub lets change rename or remove the stub at a path, and makes that durable. If the stub still exists
// afterwards, it is immutable.
func replaceStub(path string, change func(entry) error) error {
	return beneath(path, func(e entry) error {
		stub, err := e.openStub()
		if err != nil {
			return err
		}
		defer stub.Close()

		if err := setImmutable(stub, false); err != nil {
			return err
		}
		err = change(e)

		var status unix.Stat_t
		if unix.Fstat(int(stub.Fd()), &status) != nil || status.Nlink > 0 {
			err = errors.Join(err, setImmutable(stub, true))
		}
		if err != nil {
			return err
		}
		return e.syncParent()
	})
}

// setReadOnly changes the mount of an open directory.
func setReadOnly(mount *os.File, isReadOnly bool) error {
	change := unix.MountAttr{Attr_clr: unix.MOUNT_ATTR_RDONLY}
	if isReadOnly {
		change = unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY}
	}
	return unix.MountSetattr(int(mount.Fd()), "", unix.AT_EMPTY_PATH, &change)
}
