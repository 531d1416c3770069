//go:build !linux

package safepath

import (
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
)

// descriptor is a name in an open directory, because only Linux has descriptors for files that are not open. Each use compares the
// file with Info. A directory is "." in itself.
type descriptor struct {
	directory *os.Root
	name      string
}

// Follow returns the file that opening a path would reach. Outside Linux, it reports no links.
func Follow(path string) (*Handle, []Link, error) {
	resolved, err := filepath.EvalSymlinks(path)
	if err != nil {
		return nil, nil, err
	}
	if !filepath.IsAbs(resolved) {
		directory, err := os.Getwd()
		if err == nil {
			directory, err = filepath.EvalSymlinks(directory)
		}
		if err != nil {
			return nil, nil, err
		}
		resolved = filepath.Join(directory, resolved)
	}

	parent, name := filepath.Dir(resolved), filepath.Base(resolved)
	if info, err := os.Lstat(resolved); err == nil && info.IsDir() {
		parent, name = resolved, "."
	}

	directory, err := os.OpenRoot(parent)
	if err != nil {
		return nil, nil, err
	}
	defer directory.Close()

	h, err := openIn(directory, name, resolved)
	if err != nil {
		return nil, nil, err
	}

	for below := resolved; filepath.Dir(below) != below; below = filepath.Dir(below) {
		if info, err := os.Stat(filepath.Dir(below)); err == nil {
			h.above = append(h.above, info)
		}
	}
	return h, nil, nil
}

func openIn(directory *os.Root, name, path string) (*Handle, error) {
	info, err := directory.Lstat(name)
	if err != nil {
		return nil, failureAt("open", path, err)
	}

	own := "."
	if info.IsDir() {
		own, name = name+"/.", "." // the dot keeps a pipe from being opened
	}
	directory, err = directory.OpenRoot(own)
	if err != nil {
		return nil, failureAt("open", path, err)
	}

	h := &Handle{Path: path, Info: info, descriptor: descriptor{directory, name}}
	if _, err := h.Stat(); err != nil {
		h.Close()
		return nil, err
	}
	return h, nil
}

// Child returns an entry of a directory. It follows no link.
func (h *Handle) Child(name string) (*Handle, error) {
	return openIn(h.directory, name, filepath.Join(h.Path, name))
}

// StatChild is a quicker way to get only the Info of Child.
func (h *Handle) StatChild(name string) (fs.FileInfo, error) { return h.directory.Lstat(name) }

// Stat describes the file as it is now.
func (h *Handle) Stat() (fs.FileInfo, error) {
	info, err := h.directory.Lstat(h.name)
	if err == nil && !os.SameFile(info, h.Info) {
		return nil, h.failure("open", ErrReplaced)
	}
	return info, err
}

// Owner returns the present user, to whom the files of a machine that is no host belong.
func (h *Handle) Owner() uint32 { return uint32(os.Geteuid()) }

// Target returns the text of a link.
func (h *Handle) Target() (string, error) { return h.directory.Readlink(h.name) }

// Pinned returns Path.
func (h *Handle) Pinned() string { return h.Path }

// Reopen is like Open for a file of any type, and so may wait for a pipe.
func (h *Handle) Reopen() (*os.File, error) {
	flags := os.O_RDONLY
	if h.Info.IsDir() || h.Info.Mode().IsRegular() {
		flags |= syscall.O_NONBLOCK // a pipe may have taken its name
	}

	file, err := h.directory.OpenFile(h.name, flags, 0)
	if err != nil {
		return nil, h.failure("open", err)
	}
	if info, err := file.Stat(); err != nil || !os.SameFile(info, h.Info) {
		file.Close()
		return nil, h.failure("open", ErrReplaced)
	}
	return file, nil
}

// Close releases the descriptor. Without a call, the garbage collector does.
func (h *Handle) Close() { h.directory.Close() }
