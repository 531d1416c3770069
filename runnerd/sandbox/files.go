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
	readOnly bool
}

// fileStore writes Config.Files into an empty directory. It creates entries only inside directories that it has created,
// so it never follows one of their links.
type fileStore struct {
	directory int      // a descriptor
	open      openFile // for the image's accounts

	directories map[string]string // their names in the store, by their paths in the container
}

// write stores the files, and returns those that have to be mounted.
func (s *fileStore) write(c *Config) (mounts []storedFile, err error) {
	s.directories = map[string]string{}
	for n, f := range c.Files {
		parent, isMember := s.directories[path.Dir(f.Path)]
		name := path.Join(parent, path.Base(f.Path))
		if !isMember {
			if f.Mode&unix.S_IFMT == unix.S_IFLNK {
				return nil, fmt.Errorf("the link %s is not inside a directory of the workload", f.Path)
			}

			name = strconv.Itoa(n)
			mounts = append(mounts, storedFile{name: name, target: f.Path, readOnly: f.ReadOnly})
		}

		if err := s.create(c, name, &f); err != nil {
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

func (s *fileStore) create(c *Config, name string, f *File) error {
	owner, err := f.owner(*c, s.open)
	if err != nil {
		return err
	}

	kind := f.Mode & unix.S_IFMT
	switch kind {
	case unix.S_IFDIR:
		s.directories[f.Path] = name
		err = unix.Mkdirat(s.directory, name, 0o700)
	case unix.S_IFLNK:
		err = unix.Symlinkat(string(f.Content), s.directory, name)
	default:
		err = s.createRegular(name, f.Content)
	}
	if err != nil {
		return err
	}

	err = unix.Fchownat(s.directory, name, int(owner.UID), int(owner.GID), unix.AT_SYMLINK_NOFOLLOW)
	if err != nil || kind == unix.S_IFLNK {
		return err
	}

	return unix.Fchmodat(s.directory, name, f.Mode&0o777, 0)
}

func (s *fileStore) createRegular(name string, content []byte) error {
	fd, err := unix.Openat(s.directory, name, unix.O_CREAT|unix.O_EXCL|unix.O_WRONLY|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return err
	}

	file := os.NewFile(uintptr(fd), name)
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
