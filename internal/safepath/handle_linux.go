package safepath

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

// This file opens one element of a path at a time. openat2(2) could do more in one call, but systemd's RestrictSUIDSGID= forbids it.

// descriptor has the flag O_PATH, which needs no permission on the file itself.
type descriptor struct{ file *os.File }

const (
	pathFlags      = unix.O_PATH | unix.O_NOFOLLOW | unix.O_CLOEXEC
	directoryFlags = pathFlags | unix.O_DIRECTORY
)

// OpenDirectory returns an O_PATH descriptor of a directory that an untrusted user controls. It fails with ELOOP if any part of the
// path is a symbolic link, so the caller resolves the part that it trusts. It asks the directory's own file system nothing, and so
// also works for a mount that has stalled.
func OpenDirectory(path string) (*os.File, error) {
	start := "."
	if filepath.IsAbs(path) {
		start = "/"
	}

	fd, err := unix.Open(start, directoryFlags, 0)
	for name := range strings.SplitSeq(path, "/") {
		if parent := fd; err == nil && name != "" {
			fd, err = unix.Openat(parent, name, directoryFlags, 0)
			if err == unix.ENOTDIR && isLinkIn(parent, name) {
				err = unix.ELOOP
			}
			unix.Close(parent)
		}
	}
	if path == "" && err == nil {
		unix.Close(fd)
		err = unix.ENOENT
	}

	if err != nil {
		return nil, failureAt("open without following links", path, err)
	}
	return os.NewFile(uintptr(fd), path), nil
}

func isLinkIn(directory int, name string) bool {
	_, err := unix.Readlinkat(directory, name, make([]byte, 1))
	return err == nil
}

// OpenMountSource is like OpenDirectory, but also accepts a regular file.
func OpenMountSource(path string) (*os.File, error) {
	directory, err := OpenDirectory(path)
	if !errors.Is(err, unix.ENOTDIR) {
		return directory, err
	}

	parent, err := OpenDirectory(filepath.Dir(path))
	if err != nil {
		return nil, err
	}
	defer parent.Close()

	h, err := openIn(int(parent.Fd()), filepath.Base(path), path)
	switch {
	case err != nil:
		return nil, err
	case h.Info.Mode().IsRegular():
		return h.file, nil
	case h.Info.Mode().Type() == fs.ModeSymlink:
		err = unix.ELOOP
	default:
		err = ErrSpecialFile
	}

	h.Close()
	return nil, h.failure("open", err)
}

// Pin returns the directory or the regular file at an absolute path, which must have no links, as for OpenMountSource.
func Pin(path string) (*Handle, error) {
	file, err := OpenMountSource(path)
	if err != nil {
		return nil, err
	}
	return handleOf(file)
}

func handleOf(file *os.File) (*Handle, error) {
	info, err := file.Stat()
	if err != nil {
		file.Close()
		return nil, err
	}
	return &Handle{Path: file.Name(), Info: info, descriptor: descriptor{file}}, nil
}

func openIn(directory int, name, path string) (*Handle, error) {
	// An automounter acts only if a directory is asked for.
	fd, err := unix.Openat(directory, name, directoryFlags, 0)
	if err == unix.ENOTDIR {
		fd, err = unix.Openat(directory, name, pathFlags, 0)
	}
	if err != nil {
		return nil, failureAt("open", path, err)
	}
	return handleOf(os.NewFile(uintptr(fd), path))
}

// Follow returns the file that opening a path would reach, and the links on the way.
func Follow(path string) (*Handle, []Link, error) {
	rest := path
	if path == "" {
		return nil, nil, failureAt("open", path, unix.ENOENT)
	}
	if !filepath.IsAbs(path) {
		directory, err := unix.Getwd() // unlike $PWD, it has no links
		if err != nil {
			return nil, nil, failureAt("open", path, err)
		}
		rest = directory + "/" + path
	}

	top, err := openIn(unix.AT_FDCWD, "/", "/")
	if err != nil {
		return nil, nil, err
	}

	w := walk{steps: []*Handle{top}}
	defer w.back(0)
	for rest != "" {
		var name string
		name, rest, _ = strings.Cut(rest, "/")
		rest, err = w.step(name, rest)
		if err != nil {
			return nil, nil, failureAt("open", path, err)
		}
	}

	h := w.steps[len(w.steps)-1]
	w.steps = w.steps[:len(w.steps)-1]
	for _, directory := range w.steps {
		h.above = append(h.above, directory.Info)
	}
	return h, w.links, nil
}

// walk is the state of Follow. It keeps all directories open, so that ".." leads back to one that it has seen.
type walk struct {
	steps []*Handle
	links []Link
}

// back closes all but the first steps.
func (w *walk) back(kept int) {
	for _, h := range w.steps[kept:] {
		h.Close()
	}
	w.steps = w.steps[:kept]
}

// step takes one element of a path, and returns the remaining path.
func (w *walk) step(name, rest string) (string, error) {
	here := w.steps[len(w.steps)-1]
	switch {
	case !here.Info.IsDir():
		return "", unix.ENOTDIR
	case name == "" || name == ".":
		return rest, nil
	case name == "..":
		w.back(max(1, len(w.steps)-1))
		return rest, nil
	case len(here.Path)+len(name) >= unix.PathMax:
		return "", unix.ENAMETOOLONG
	}

	next, err := here.Child(name)
	if err != nil {
		return "", err
	}
	if next.Info.Mode().Type() != fs.ModeSymlink {
		w.steps = append(w.steps, next)
		return rest, nil
	}
	defer next.Close()

	link, err := here.describeLink(next)
	if err != nil {
		return "", err
	}
	if len(w.links) == linksMax {
		return "", unix.ELOOP
	}

	link.ChoosesName = !filepath.IsLocal(rest) || filepath.Clean(rest) == "."
	w.links = append(w.links, link)
	if filepath.IsAbs(link.Text) {
		w.back(1)
	}
	return link.Text + "/" + rest, nil
}

// describeLink describes a link in a directory.
func (h *Handle) describeLink(link *Handle) (Link, error) {
	text, err := link.Target()
	above := h.Info.Sys().(*syscall.Stat_t)
	groupMayWrite := above.Mode&0o020 != 0 && above.Gid != 0
	isMovable := above.Uid != 0 || above.Mode&0o002 != 0 || groupMayWrite
	return Link{Path: link.Path, Text: text, Owner: link.Owner(), IsMovable: isMovable}, err
}

// Child returns an entry of a directory. It follows no link.
func (h *Handle) Child(name string) (*Handle, error) {
	return openIn(int(h.file.Fd()), name, filepath.Join(h.Path, name))
}

// StatChild is a quicker way to get only the Info of Child.
func (h *Handle) StatChild(name string) (fs.FileInfo, error) {
	info, err := os.Lstat(h.Pinned() + "/" + name)
	if err != nil {
		return nil, failureAt("stat", filepath.Join(h.Path, name), err)
	}
	return info, nil
}

// Stat describes the file as it is now.
func (h *Handle) Stat() (fs.FileInfo, error) { return h.file.Stat() }

// Owner returns the file's user ID.
func (h *Handle) Owner() uint32 { return h.Info.Sys().(*syscall.Stat_t).Uid }

// Target returns the text of a link.
func (h *Handle) Target() (string, error) {
	text := make([]byte, unix.PathMax)
	size, err := unix.Readlinkat(int(h.file.Fd()), "", text)
	if err != nil {
		return "", h.failure("read the link", err)
	}
	return string(text[:size]), nil
}

// Pinned returns a path that leads to the file until Close, even if it is renamed.
func (h *Handle) Pinned() string { return fmt.Sprint("/proc/self/fd/", h.file.Fd()) }

// Reopen is like Open for a file of any type, and so may wait for a pipe.
func (h *Handle) Reopen() (*os.File, error) {
	flags := unix.O_RDONLY | unix.O_CLOEXEC | unix.O_NOCTTY
	if h.Info.Mode().IsRegular() {
		flags |= unix.O_NONBLOCK // or its owner could hold up the call with a lease
	}

	fd, err := unix.Open(h.Pinned(), flags, 0)
	for err == unix.EINTR {
		fd, err = unix.Open(h.Pinned(), flags, 0)
	}
	if err != nil {
		return nil, h.failure("open", err)
	}
	return os.NewFile(uintptr(fd), h.Path), nil
}

// Close releases the descriptor. Without a call, the garbage collector does.
func (h *Handle) Close() { h.file.Close() }
