package live

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/output"
	"colloid.net/internal/hostaccess"
	"colloid.net/internal/livedir"
	"colloid.net/internal/safepath"
	"colloid.net/ipc/fence"
)

// detach is root's half of `colloid volumes detach`. The entry goes last, because a stub without one would lose its guard.
// It returns response.Disarmed.
func (h *host) detach() (disarmed []string, err error) {
	layer, mount := livedir.LayerAt(h.table, h.Path)

	switch {
	case layer == livedir.Foreign:
		return nil, errors.New("something else is mounted there\n  Unmount that first.")
	case h.NoData && h.hasStub():
		err = h.giveBack()
	case h.NoData:
	case layer == livedir.Volume:
		disarmed, err = h.copyOut(mount)
	case h.hasStub():
		return nil, errors.New("the directory is locked, because this host has not mounted its volume\n  See `colloid status`.")
	default:
		return nil, errors.New("the directory has been moved or replaced\n" +
			"  If the project has moved, run `colloid volumes attach` there. To leave the path as it is, add --no-data.")
	}
	if err != nil {
		return nil, err
	}

	// `colloid moved rm` gives a project to Docker only with the current files.
	if err := movedlist.NoteReturned(h.app.Variable, h.Volume, h.Hash); err != nil {
		h.app.Talk("warning: cannot record the copy, so `colloid moved rm` will ask for an export: %v", err)
	}
	return disarmed, h.writeList(h.list.Without(func(d livedir.Directory) bool { return d.Path == h.Path }))
}

// copyOut replaces the live directory with a copy of its files.
func (h *host) copyOut(mount hostaccess.Mount) (disarmed []string, err error) {
	if err := checkUnused(h.Path); err != nil {
		return nil, err
	}
	if below := h.table.Below(h.Path); len(below) > 0 {
		return nil, fmt.Errorf("something is mounted on %s\n  Unmount that first.", below[0].Point)
	}

	source, err := safepath.OpenDirectory(h.Path)
	if err != nil {
		return nil, err
	}
	defer source.Close()

	// A cron job's write must fail, and not go to the volume after its file has been copied.
	if err := setReadOnly(source, true); err != nil {
		return nil, fmt.Errorf("a process is writing there: %w", err)
	}
	defer func() {
		// One writable moment would let `docker volume prune` empty the volume.
		if err != nil && !h.IsReadOnly() {
			err = errors.Join(err, setReadOnly(source, false))
		}
	}()

	sibling, err := openEntry(filepath.Join(filepath.Dir(h.Path), "."+filepath.Base(h.Path)+".colloid-copy"))
	if err != nil {
		return nil, err
	}
	defer sibling.parent.Close()

	_ = os.RemoveAll(sibling.pinned())                    // left by an interrupted command; the copy reports a failure
	defer func() { _ = os.RemoveAll(sibling.pinned()) }() // it is empty after a success

	// No other user may reach the copy before it is disarmed.
	if err := unix.Mkdirat(sibling.fd(), sibling.name, 0o700); err != nil {
		return nil, &os.PathError{Op: "create", Path: sibling.path(), Err: err}
	}
	private, err := sibling.openPrivate()
	if err != nil {
		return nil, err
	}
	defer private.Close()

	// Each copied file would inherit the ACL of the project's directory.
	if err := removeAttribute(livedir.PathOf(private)+"/.", fence.DefaultACL); err != nil {
		return nil, err
	}

	copied := entry{private, "files"}
	if err := h.copyFiles(source, copied); err != nil {
		return nil, err
	}
	if err := removeAttribute(copied.pinned(), fillAttribute); err != nil {
		return nil, err
	}
	disarmed, err = disarm(copied.pinned())
	if err != nil {
		return nil, err
	}
	if err := copied.syncParent(); err != nil {
		return nil, err
	}

	// The files of a mount that has ended may be older than the volume's.
	table, err := hostaccess.LocalMounts()
	if _, now := livedir.LayerAt(table, h.Path); err != nil || now.ID != mount.ID || now.Device != mount.Device {
		return nil, errors.New("this host has lost the volume during the copy\n  Repeat the command.")
	}

	return disarmed, replaceStub(h.Path, func(e entry) error {
		private, err := entry{e.parent, sibling.name}.openPrivate() // a rename needs both parents in one mount
		if err != nil {
			return err
		}
		defer private.Close()

		return os.NewSyscallError("rename the copy", unix.Renameat(int(private.Fd()), copied.name, e.fd(), e.name))
	})
}

// fillAttribute is the mark that volumed leaves on the top directory of a volume that it has filled.
const fillAttribute = "user.colloid.source"

// removeAttribute removes an extended attribute that a directory may lack.
func removeAttribute(path, name string) error {
	err := unix.Lremovexattr(path, name)
	if err != nil && !errors.Is(err, unix.ENODATA) && !errors.Is(err, unix.EOPNOTSUPP) {
		return os.NewSyscallError("remove the attribute "+name+" from the copy", err)
	}
	return nil
}

// openPrivate opens a directory that only root may enter. The project's owner could have exchanged it for another.
func (e entry) openPrivate() (*os.File, error) {
	directory, err := e.open()
	if err != nil {
		return nil, err
	}

	var status unix.Stat_t
	if unix.Fstat(int(directory.Fd()), &status) != nil || status.Uid != 0 || status.Mode&0o077 != 0 {
		directory.Close()
		return nil, fmt.Errorf("%s has been replaced\n  Repeat the command.", e.path())
	}
	return directory, nil
}

// disarm removes from a private tree what the options nosuid and nodev have kept from taking effect: set-ID bits of files, file
// capabilities and devices. A container or another host has chosen those, and they would make any local user root. disarm returns
// the relative paths that it has changed.
func disarm(top string) (changed []string, err error) {
	err = filepath.WalkDir(top, func(path string, e fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := e.Info()
		if err != nil {
			return err
		}

		isChanged, err := disarmFile(path, info)
		if isChanged {
			changed = append(changed, strings.TrimPrefix(path, top+"/"))
		}
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("remove privileges from the copy: %w", err)
	}
	return changed, nil
}

func disarmFile(path string, info fs.FileInfo) (isChanged bool, err error) {
	const (
		setID        = fs.ModeSetuid | fs.ModeSetgid
		capabilities = "security.capability"
	)

	mode := info.Mode()
	isWhiteout := mode&fs.ModeCharDevice != 0 && info.Sys().(*syscall.Stat_t).Rdev == 0 // overlayfs marks a deleted file in this way
	switch {
	case mode&fs.ModeDevice != 0 && !isWhiteout:
		return true, os.Remove(path)
	case !mode.IsRegular():
		return false, nil
	}

	err = unix.Lremovexattr(path, capabilities)
	if err != nil && !errors.Is(err, unix.ENODATA) && !errors.Is(err, unix.EOPNOTSUPP) {
		return false, &os.PathError{Op: "removexattr", Path: path, Err: err}
	}
	if mode&setID != 0 {
		return true, os.Chmod(path, mode&^setID)
	}
	return err == nil, nil
}

// copyFiles copies a directory to a new one. It fails if a file changes meanwhile.
func (h *host) copyFiles(source *os.File, to entry) error {
	before, err := survey(source)
	if err != nil {
		return err
	}

	var disk unix.Statfs_t
	if err := unix.Fstatfs(to.fd(), &disk); err != nil {
		return os.NewSyscallError("statfs", err)
	}
	if free := disk.Bavail * uint64(disk.Bsize); free < before.bytes {
		return fmt.Errorf("the files need %s, and the disk has %s of free space\n  Free some space.", output.Size(before.bytes), output.Size(free))
	}

	if err := unix.Mkdirat(to.fd(), to.name, 0o700); err != nil {
		return &os.PathError{Op: "create", Path: to.path(), Err: err}
	}
	target, err := to.open()
	if err != nil {
		return err
	}
	defer target.Close()

	command := h.command("cp", "--archive", "/proc/self/fd/3/.", "/proc/self/fd/4/.")
	command.ExtraFiles = []*os.File{source, target}
	if _, err := outputOf(command); err != nil {
		return fmt.Errorf("copy the files: %w", err)
	}

	after, err := survey(source)
	if err == nil && after != before {
		return errors.New("the files have changed during the copy\n  Stop the project and the programs that write there, and repeat the command.")
	}
	return err
}

// contents describes a directory tree.
type contents struct {
	bytes  uint64 // on disk
	digest [sha256.Size]byte
}

// survey reads no file. The change time shows every write.
func survey(directory *os.File) (c contents, err error) {
	hash := sha256.New()
	isCounted := map[uint64]bool{}
	err = filepath.WalkDir(livedir.PathOf(directory)+"/.", func(path string, e fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := e.Info()
		if err != nil {
			return err
		}

		status := info.Sys().(*syscall.Stat_t)
		fmt.Fprintf(hash, "%q %d %d %v\n", path, status.Ino, status.Size, status.Ctim)
		if !isCounted[status.Ino] {
			c.bytes += uint64(status.Blocks) * 512
		}
		if status.Nlink > 1 {
			isCounted[status.Ino] = true
		}
		return nil
	})
	if err != nil {
		return c, fmt.Errorf("list the files: %w", err)
	}

	hash.Sum(c.digest[:0])
	return c, nil
}
