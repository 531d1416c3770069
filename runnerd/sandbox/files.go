package sandbox

import (
	"errors"
	"fmt"
	"os"
	"path"
	"strconv"

	"golang.org/x/sys/unix"
)

// storedFile is a file or a directory tree in a fileStore that is ready to be mounted.
type storedFile struct {
	name     string // in the store
	target   string
	kind     uint32
	readOnly bool
}

// fileStore writes Config.Files into an empty directory. It creates entries only inside directories that it has created,
// so it never follows one of their links.
type fileStore struct {
	directory int      // a descriptor
	open      openFile // for the image's accounts

	directories map[string]string   // their names in the store, by their paths in the container
	owners      map[string]Identity // by File.Owner
}

// newStore returns an empty file system for a fileStore. During an update it holds both the old files and the new ones.
func newStore() (*os.File, error) {
	return newMount("tmpfs", attributesBasic, "mode=0700", "size=64m", fmt.Sprint("nr_inodes=", 4*FilesMax))
}

func (f *File) kind() uint32 { return f.Mode & unix.S_IFMT }

// place returns the name of each file in the store, and the files that have to be mounted.
func (s *fileStore) place(files []File) (names []string, mounts []storedFile, err error) {
	s.directories = map[string]string{}
	for _, f := range files {
		parent, isMember := s.directories[path.Dir(f.Path)]
		name := path.Join(parent, path.Base(f.Path))
		if !isMember {
			if f.kind() == unix.S_IFLNK {
				return nil, nil, fmt.Errorf("the link %s is not inside a directory of the workload", f.Path)
			}

			name = strconv.Itoa(len(mounts))
			mounts = append(mounts, storedFile{name: name, target: f.Path, kind: f.kind(), readOnly: f.ReadOnly})
		}

		if f.kind() == unix.S_IFDIR {
			s.directories[f.Path] = name
		}
		names = append(names, name)
	}

	return names, mounts, nil
}

// write stores the files, and returns those that have to be mounted.
func (s *fileStore) write(c *Config) ([]storedFile, error) {
	names, mounts, err := s.place(c.Files)
	if err != nil {
		return nil, err
	}

	for n, f := range c.Files {
		if err := s.create(c, names[n], &f); err != nil {
			return nil, fmt.Errorf("write %s: %w", f.Path, err)
		}
	}

	// A tree is read-only once it is mounted, so it needs its mount points now.
	for _, m := range c.Mounts {
		s.addMountPoint(m.Target, true)
	}
	for _, f := range mounts {
		s.addMountPoint(f.target, s.directories[f.target] != "")
	}

	return mounts, nil
}

func (s *fileStore) create(c *Config, name string, f *File) (err error) {
	switch f.kind() {
	case unix.S_IFDIR:
		err = unix.Mkdirat(s.directory, name, 0o700)
	case unix.S_IFLNK:
		err = unix.Symlinkat(string(f.Content), s.directory, name)
	default:
		err = s.createRegular(name, f.Content)
	}
	if err != nil {
		return err
	}

	return s.setRights(c, name, f)
}

func (s *fileStore) setRights(c *Config, name string, f *File) error {
	owner, err := s.ownerOf(c, f)
	if err != nil {
		return err
	}

	err = unix.Fchownat(s.directory, name, int(owner.UID), int(owner.GID), unix.AT_SYMLINK_NOFOLLOW)
	if err != nil || f.kind() == unix.S_IFLNK {
		return err
	}

	return unix.Fchmodat(s.directory, name, f.Mode&0o777, 0)
}

// ownerOf reads the image's accounts once for each owner.
func (s *fileStore) ownerOf(c *Config, f *File) (owner Identity, err error) {
	owner, isKnown := s.owners[f.Owner]
	if isKnown && f.Owned {
		return owner, nil
	}

	owner, err = f.owner(*c, s.open)
	if err != nil || !f.Owned {
		return owner, err
	}

	if s.owners == nil {
		s.owners = map[string]Identity{}
	}
	s.owners[f.Owner] = owner
	return owner, nil
}

func (s *fileStore) createRegular(name string, content []byte) error {
	file, err := s.openFile(name, unix.O_CREAT|unix.O_EXCL|unix.O_WRONLY)
	if err != nil {
		return err
	}

	_, err = file.Write(content)
	return errors.Join(err, file.Close())
}

// addMountPoint creates target and its parents, if it lies inside a tree. The mount reports a failure.
func (s *fileStore) addMountPoint(target string, isDirectory bool) {
	above := path.Dir(target)
	if above != "/" && s.directories[above] == "" {
		s.addMountPoint(above, true)
	}
	if s.directories[above] == "" {
		return
	}

	name := path.Join(s.directories[above], path.Base(target))
	if !isDirectory {
		_ = s.createRegular(name, nil)
		return
	}

	err := unix.Mkdirat(s.directory, name, 0o755)
	if err == nil && s.directories[target] == "" {
		s.directories[target] = name
	}
}
