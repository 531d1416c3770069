package filetree

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"colloid.net/internal/safepath"
)

// Data is a directory that fills a volume. Unlike a mounted directory it may be large, so its files are read one by one.
//
// A container may be writing to the directory, so every file is reached through one descriptor, and never by its full name.
// The garbage collector closes that descriptor. Data is not safe for concurrent use.
type Data struct {
	// Root is the directory or the single file, without links.
	Root string

	top     *safepath.Handle // of Root
	omitted fs.FileInfo      // the checkout's .git, which is never a part of a directory that contains it; may be nil

	// parent is the directory of the last entry that was used, because the next one is usually in it too. It may be nil.
	parent     *safepath.Handle
	parentName string
}

// ErrChanged means that the files of Data are in use.
var ErrChanged = errors.New("the directory changed while it was copied\n  Stop the program that writes to it.")

// Entry is a file, a directory or a link in Data.
type Entry struct {
	Name string // relative to the root, with slashes
	Info fs.FileInfo
	Link string // the target of a symbolic link
	// SameAs is the name of an earlier entry to which this one is a hard link, or "". It is set only on Linux.
	SameAs string
}

// HasContent reports whether the entry is the first name of a regular file that is not empty.
func (e Entry) HasContent() bool {
	return e.Info.Mode().IsRegular() && e.SameAs == "" && e.Info.Size() > 0
}

// Version identifies one state of one entry on this machine until the next boot. The zero value means that it is unknown.
type Version [16]byte

// IsGone reports whether an error means that a listed file has been removed or replaced.
func IsGone(err error) bool {
	isRemoved := errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR)
	return isRemoved || errors.Is(err, ErrChanged) || errors.Is(err, safepath.ErrReplaced)
}

type inode struct{ device, number uint64 }

// Info describes Root as it was when it was admitted.
func (d *Data) Info() fs.FileInfo { return d.top.Info }

// OpenData admits a directory of data.
func (p *Project) OpenData(directory string) (*Data, error) {
	h, _, err := p.Open(directory)
	if err != nil {
		return nil, err
	}

	d := &Data{Root: h.Path, top: h}
	ownRepository := filepath.Join(p.Root, ".git")
	d.omitted, _ = os.Stat(ownRepository) // the project need not be a checkout

	// A repository among the data is data too, and is copied unchanged. CI may have checked it out with its token, though.
	configurations, err := findGitCredentials(h)
	if err != nil {
		return nil, err
	}
	for _, path := range slices.Sorted(maps.Keys(configurations)) {
		if Contains(ownRepository, path) {
			continue
		}
		if err := p.Consent(path); err != nil {
			return nil, fmt.Errorf("a git repository in it has credentials: %w", err)
		}
	}

	return d, nil
}

// Walk visits the root, and then each directory before its entries, which are in the order of their names. It follows no link. Sockets
// are left out, because they mean nothing without their process.
//
// Its memory grows only with the hard links and the largest directories.
func (d *Data) Walk(visit func(Entry) error) error {
	return d.walkAll(func(error) bool { return false }, visit)
}

// WalkLive is like Walk for a directory that may be in use. It goes on without the entries that are gone, also if visit says so.
func (d *Data) WalkLive(visit func(Entry) error) error { return d.walkAll(IsGone, visit) }

func (d *Data) walkAll(ignores func(error) bool, visit func(Entry) error) error {
	// A directory may have been replaced since the last walk.
	d.closeParent()
	defer d.closeParent()

	firstNames := map[inode]string{}
	return d.walk(".", ignores, func(e Entry) error {
		if e.Info.Mode()&fs.ModeDevice != 0 {
			return fmt.Errorf("%s is a device node, which a volume cannot store\n  Delete it, and let the service create it at its start.",
				filepath.Join(d.Root, e.Name))
		}

		id, isShared := sharedInode(e.Info)
		if isShared {
			e.SameAs = firstNames[id]
		}

		err := visit(e)
		if err == nil && isShared && e.SameAs == "" {
			firstNames[id] = e.Name
		}
		return err
	})
}

// RefuseKey returns an error if an entry holds a key of Colloid's, which must not be sent.
func (d *Data) RefuseKey(e Entry) error {
	if !mayBeKey(e.Info) {
		return nil
	}

	h, err := d.find(e)
	if err != nil {
		return nil // it cannot be sent either
	}
	defer d.release(h)

	return refuseKey(h)
}

// walk visits an entry and all below it. Unlike fs.WalkDir, it accepts names that are not UTF-8.
func (d *Data) walk(name string, ignores func(error) bool, visit func(Entry) error) error {
	e, err := d.entryAt(name)
	if err != nil {
		return err
	}

	isOmitted := name != "." && e.Info.IsDir() && os.SameFile(e.Info, d.omitted)
	if isOmitted || e.Info.Mode().Type() == fs.ModeSocket {
		return nil
	}
	if err := visit(e); err != nil || !e.Info.IsDir() {
		return err
	}

	children, err := d.namesIn(e)
	if err != nil {
		return err
	}
	for _, child := range children {
		if err := d.walk(path.Join(name, child), ignores, visit); err != nil && !ignores(err) {
			return err
		}
	}
	return nil
}

func (d *Data) entryAt(name string) (e Entry, err error) {
	e.Name = name
	if name == "." {
		e.Info, err = d.statTop()
		return e, err
	}

	parent, base, err := d.parentOf(e)
	if err != nil {
		return e, err
	}
	e.Info, err = parent.StatChild(base)
	if err != nil || e.Info.Mode().Type() != fs.ModeSymlink {
		return e, err
	}

	link, err := d.find(e)
	if err != nil {
		return e, err
	}
	defer link.Close()

	e.Info = link.Info
	e.Link, err = link.Target()
	return e, err
}

// statTop fails if a single file has been replaced, because a program may save its data in that way.
func (d *Data) statTop() (fs.FileInfo, error) {
	if d.top.Info.IsDir() {
		return d.top.Stat()
	}

	info, err := os.Lstat(d.Root)
	if err == nil && !os.SameFile(info, d.top.Info) {
		return nil, ErrChanged
	}
	return info, err
}

func (d *Data) namesIn(e Entry) ([]string, error) {
	directory, err := d.find(e)
	if err != nil {
		return nil, err
	}
	defer d.release(directory)

	return directory.Names(0)
}

// parentOf returns the directory of an entry below the root, which stays open until the next call, and the entry's name in it.
func (d *Data) parentOf(e Entry) (parent *safepath.Handle, base string, _ error) {
	name, base := path.Split(e.Name)
	if d.parent != nil && d.parentName == name {
		return d.parent, base, nil
	}
	d.closeParent()

	parent = d.top
	for element := range strings.FieldsFuncSeq(name, func(r rune) bool { return r == '/' }) {
		next, err := parent.Child(element)
		d.release(parent)
		if err != nil {
			return nil, "", err
		}
		if !next.Info.IsDir() {
			next.Close()
			return nil, "", ErrChanged
		}
		parent = next
	}

	d.parent, d.parentName = parent, name
	return parent, base, nil
}

func (d *Data) closeParent() {
	if d.parent != nil {
		d.release(d.parent)
		d.parent = nil
	}
}

// release closes any handle but that of the root.
func (d *Data) release(h *safepath.Handle) {
	if h != d.top {
		h.Close()
	}
}

// find returns an entry that Walk has visited, or ErrChanged if another file has its name now. The caller releases the result.
func (d *Data) find(e Entry) (*safepath.Handle, error) {
	if e.Name == "." {
		return d.top, nil
	}

	parent, base, err := d.parentOf(e)
	if err != nil {
		return nil, err
	}
	h, err := parent.Child(base)
	if err != nil {
		return nil, err
	}

	// A new file can get the inode number of a deleted one.
	if !os.SameFile(h.Info, e.Info) || h.Info.Mode().Type() != e.Info.Mode().Type() {
		h.Close()
		return nil, ErrChanged
	}
	return h, nil
}

// Open opens a regular file or a directory that Walk has visited. It returns ErrChanged if another file has its name now.
func (d *Data) Open(e Entry) (*os.File, error) {
	h, err := d.find(e)
	if err != nil {
		return nil, err
	}
	defer d.release(h)

	return h.Open()
}

// Attributes returns the extended attributes of an entry by name, including its ACLs. Outside Linux, it returns none.
func (d *Data) Attributes(e Entry) (map[string]string, error) {
	h, err := d.find(e)
	if err != nil {
		return nil, err
	}
	defer d.release(h)

	return attributesOf(h)
}
