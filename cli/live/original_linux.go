package live

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// This file sets aside the directory that a stub replaces, its original, and puts that of Docker's volume back.

func (h *host) isKeptBeside() bool { return isKeptBeside(h.table, h.Project, h.Directory) }

func (h *host) aside() string { return asideOf(h.table, h.Project, h.Directory) }

// shorten returns a path as a message shows it.
func (h *host) shorten(path string) string {
	if h.isKeptBeside() {
		return path
	}
	return strings.TrimPrefix(path, h.Project+"/")
}

// replace makes a guarded stub, and exchanges it with the directory in one step. The stub begins at the path
// to which the directory goes, so a file system that cannot guard it has lost nothing.
func (h *host) replace() (original string, err error) {
	exists := !isMissing(h.Path)
	draft, exchange := filepath.Join(filepath.Dir(h.Path), ".colloid-placeholder"), uint(unix.RENAME_NOREPLACE)
	if exists {
		draft, exchange = h.aside(), unix.RENAME_EXCHANGE
	}

	if !h.isKeptBeside() {
		if err := h.makeParents(h.shorten(draft), exists); err != nil {
			return "", err
		}
	}

	stub, err := makeStub(draft)
	if err != nil {
		return "", fmt.Errorf("it cannot be locked on this file system: %w", err)
	}
	if exists && h.IsReadOnly() {
		h.Original = stub
	}

	hasMoved, err := h.install(stub, exchange)
	switch {
	case err != nil && !hasMoved:
		return "", errors.Join(err, removeStub(stub), h.writeList(h.list))
	case err != nil || !exists:
		return "", err
	case h.isKeptBeside() && !h.IsReadOnly(): // only root can enter Docker's directories, and their modes must survive
		return stub, keepOthersOut(stub)
	}
	return h.shorten(stub), nil
}

// install lists the directory, and renames a stub to its path. flags are those of renameat2(2).
func (h *host) install(stub string, flags uint) (hasMoved bool, err error) {
	if err := h.noteHandle(stub); err != nil {
		return false, err
	}

	// After a power cut, an entry without its stub raises an alarm. A stub without its entry would have no guard.
	if err := h.record(); err != nil {
		return false, err
	}

	err = replaceStub(stub, func(e entry) error {
		target, err := openEntry(h.Path) // a rename needs both parents in one mount
		if err != nil {
			return err
		}
		defer target.parent.Close()

		err = unix.Renameat2(e.fd(), e.name, target.fd(), target.name, flags)
		hasMoved = err == nil
		return os.NewSyscallError("move the directory to "+stub, err)
	})
	return hasMoved, err
}

// keepOthersOut lets only its owner enter a directory. A web server, for one, may have had a rule against the old name.
func keepOthersOut(path string) error {
	e, err := openEntry(path)
	if err != nil {
		return err
	}
	defer e.parent.Close()

	directory, err := e.open()
	if err != nil {
		return err
	}
	defer directory.Close()

	return directory.Chmod(0o700)
}

// makeParents creates the missing directories above a path in the project, for the project's owner.
func (h *host) makeParents(relative string, isOriginal bool) error {
	project, err := os.OpenRoot(h.Project)
	if err != nil {
		return err
	}
	defer project.Close()

	info, err := project.Stat(".")
	if err != nil {
		return err
	}
	owner := info.Sys().(*syscall.Stat_t)
	hand := func(name string, created error) error {
		if errors.Is(created, fs.ErrExist) {
			return nil
		}
		if created != nil {
			return created
		}
		return project.Lchown(name, int(owner.Uid), int(owner.Gid))
	}

	parents := strings.Split(filepath.Dir(relative), "/")
	for i := range parents {
		name := filepath.Join(parents[:i+1]...)
		if err := hand(name, project.Mkdir(name, 0o755)); err != nil {
			return err
		}
	}
	if !isOriginal {
		return nil
	}
	if err := restrictOriginals(project, relative); err != nil {
		return err
	}

	// `git add .` must not commit an old database.
	ignore := filepath.Join(originals, ".gitignore")
	file, err := project.OpenFile(ignore, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
	if err == nil {
		_, err = file.WriteString("*\n")
		file.Close()
	}
	return hand(ignore, err)
}

// giveBack removes the stub. Docker needs the directory of its volume, and gets the original, or else an empty one.
func (h *host) giveBack() error {
	if !h.IsReadOnly() {
		return removeStub(h.Path)
	}

	return replaceStub(h.Path, func(e entry) error {
		original := filepath.Base(h.Original)
		if h.Original == "" || isMissing(h.Original) {
			original = e.name + ".empty"
			if err := unix.Mkdirat(e.fd(), original, 0o755); err != nil && !errors.Is(err, unix.EEXIST) {
				return os.NewSyscallError("create an empty directory for Docker", err)
			}
		}
		return os.NewSyscallError("put Docker's files back", unix.Renameat(e.fd(), original, e.fd(), e.name))
	})
}
