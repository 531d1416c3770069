package filetree

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"syscall"
)

// Data is a directory that fills a volume. Unlike a mounted directory it may be large, so its files are read one by one.
//
// A container may be writing to the directory, so every file is reached through one descriptor, and never by its full name.
// The garbage collector closes that descriptor. Data is not safe for concurrent use.
type Data struct {
	// Root is the directory or the single file, without links.
	Root string

	directory *os.Root
	top       string      // the name of Root in directory: "." unless it is a single file
	admitted  fs.FileInfo // of Root
	omitted   fs.FileInfo // the checkout's .git, which is never a part of a directory that contains it; may be nil

	// parent is the directory of the last entry that was used, because the next one is usually in it too. It may be nil.
	parent *openDirectory
}

// openDirectory is a directory of Data, in the two forms that different calls need.
type openDirectory struct {
	name string
	root *os.Root
	file *os.File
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
	return errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) || errors.Is(err, ErrChanged)
}

// changedOr returns ErrChanged in place of an error that shows that a file of another type has taken a name. Only for a link that leads
// outside does os.Root return no Errno.
func changedOr(err error) error {
	errno, isErrno := errors.AsType[syscall.Errno](err)
	if !isErrno || slices.Contains([]syscall.Errno{syscall.ELOOP, syscall.EINVAL, syscall.ENXIO}, errno) {
		return ErrChanged
	}
	return err
}

type inode struct{ device, number uint64 }

// dataOf returns the data in an open directory or file that the caller has admitted.
func dataOf(file *os.File) (*Data, error) {
	info, err := file.Stat()
	if err != nil {
		return nil, err
	}

	d := &Data{Root: file.Name(), top: ".", admitted: info}
	directory := d.Root
	if !info.IsDir() {
		directory, d.top = filepath.Split(d.Root)
	}

	// An os.Root can only be opened by name, so Walk compares it with the admitted file. The dot keeps a pipe from being opened.
	d.directory, err = os.OpenRoot(directory + string(filepath.Separator) + ".")
	if err != nil {
		return nil, err
	}
	return d, nil
}

// Info describes Root as it was when it was admitted.
func (d *Data) Info() fs.FileInfo { return d.admitted }

// OpenData admits a directory of data.
func (p *Project) OpenData(directory string) (*Data, error) {
	file, err := p.open(directory)
	if err != nil {
		return nil, err
	}
	defer file.Close()

	d, err := dataOf(file)
	if err != nil {
		return nil, err
	}
	ownRepository := filepath.Join(p.Root, ".git")
	d.omitted, _ = os.Stat(ownRepository) // the project need not be a checkout

	// A repository among the data is data too, and is copied unchanged. CI may have checked it out with its token, though.
	configurations, err := findGitCredentials(d.Root)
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
	return refuseKeyFrom(filepath.Join(d.Root, e.Name), e.Info, func() (*os.File, error) { return d.Open(e) })
}

// walk visits an entry and all below it. Unlike fs.WalkDir, it accepts names that are not UTF-8.
func (d *Data) walk(name string, ignores func(error) bool, visit func(Entry) error) (err error) {
	e := Entry{Name: name}
	parent, base, err := d.parentOf(e)
	if err != nil {
		return err
	}

	e.Info, err = parent.root.Lstat(base)
	switch {
	case err != nil:
		return err
	case name == "." && !os.SameFile(e.Info, d.admitted):
		return ErrChanged
	case name != "." && e.Info.IsDir() && os.SameFile(e.Info, d.omitted), e.Info.Mode().Type() == fs.ModeSocket:
		return nil
	case e.Info.Mode().Type() == fs.ModeSymlink:
		e.Link, err = parent.root.Readlink(base)
		if err != nil {
			return changedOr(err)
		}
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

func (d *Data) namesIn(e Entry) ([]string, error) {
	directory, err := d.Open(e)
	if err != nil {
		return nil, err
	}
	defer directory.Close()

	names, err := directory.Readdirnames(0)
	slices.Sort(names)
	return names, err
}

// pathOf returns the name of an entry in d.directory.
func (d *Data) pathOf(e Entry) string { return filepath.Join(d.top, filepath.FromSlash(e.Name)) }

// parentOf returns the directory of an entry, which stays open until the next call, and the entry's name in it.
func (d *Data) parentOf(e Entry) (parent *openDirectory, base string, err error) {
	name, base := filepath.Split(d.pathOf(e))
	if d.parent != nil && d.parent.name == name {
		return d.parent, base, nil
	}
	d.closeParent()

	root, err := d.directory.OpenRoot(name + ".") // the dot keeps a pipe from being opened
	if err != nil {
		return nil, "", changedOr(err)
	}
	file, err := root.OpenFile(".", openFlags, 0)
	if err != nil {
		root.Close()
		return nil, "", err
	}

	d.parent = &openDirectory{name, root, file}
	return d.parent, base, nil
}

func (d *Data) closeParent() {
	if d.parent != nil {
		d.parent.root.Close()
		d.parent.file.Close()
		d.parent = nil
	}
}

// openFlags do not wait for a pipe that has taken the place of a file.
const openFlags = os.O_RDONLY | syscall.O_NONBLOCK

// Open opens a regular file or a directory that Walk has visited. It returns ErrChanged if another file has its name now.
func (d *Data) Open(e Entry) (*os.File, error) {
	parent, base, err := d.parentOf(e)
	if err != nil {
		return nil, err
	}

	file, err := parent.root.OpenFile(base, openFlags, 0)
	if err != nil {
		return nil, changedOr(err)
	}

	// A new file can get the inode number of a deleted one.
	info, err := file.Stat()
	if err != nil || !os.SameFile(info, e.Info) || info.Mode().Type() != e.Info.Mode().Type() {
		file.Close()
		return nil, cmp.Or(err, ErrChanged)
	}
	return file, nil
}

// Attributes returns the extended attributes of an entry by name, including its ACLs. Outside Linux, it returns none.
func (d *Data) Attributes(e Entry) (map[string]string, error) {
	parent, base, err := d.parentOf(e)
	if err != nil {
		return nil, err
	}
	return attributesOf(parent.file, base)
}
