package sandbox

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"
)

// staging is the directory of a fileStore in which new files wait for their place. No container sees it.
const staging = "staging"

// placedFile is a file of the workload, and its name in a fileStore.
type placedFile struct {
	*File
	name    string
	isMount bool
}

// update replaces the workload's files, which are those of c.Files with File.Owned, in a store that is in use. It may be repeated
// after any failure.
//
// A program that reads at any moment finds whole files, and no new link without its target. Directories and unchanged files keep
// their inodes, and so their watches.
func (s *fileStore) update(c *Config, edited []File) error {
	files, err := s.placeEdit(c, edited)
	if err != nil {
		return err
	}

	// From here on, no name leads through a link.
	for _, f := range files {
		if f.kind() == unix.S_IFDIR {
			if err := s.updateDirectory(c, f); err != nil {
				return fmt.Errorf("write %s: %w", f.Path, err)
			}
		}
	}

	changed, err := s.stage(c, files)
	defer func() { _ = s.prune(staging, nil) }() // the next update tries again
	if err != nil {
		return err
	}

	for _, kind := range []uint32{0, unix.S_IFLNK} {
		for n, f := range changed {
			if f.kind() != kind {
				continue
			}
			if err := s.install(c, f, stagedName(n)); err != nil {
				return fmt.Errorf("write %s: %w", f.Path, err)
			}
		}
	}

	return s.removeOthers(files)
}

// placeEdit returns the edited files with their names. It fails unless they have the mounts that the container has.
func (s *fileStore) placeEdit(c *Config, edited []File) (files []placedFile, err error) {
	_, before, err := s.place(c.Files)
	if err != nil {
		return nil, err
	}

	all := append(slices.DeleteFunc(slices.Clone(c.Files), func(f File) bool { return f.Owned }), edited...)
	names, after, err := s.place(all)
	if err != nil {
		return nil, err
	}
	if !slices.Equal(before, after) {
		return nil, errors.New("the files need other mounts than the container has")
	}

	for n := len(all) - len(edited); n < len(all); n++ {
		files = append(files, placedFile{&all[n], names[n], path.Dir(names[n]) == "."})
	}
	return files, nil
}

func (s *fileStore) updateDirectory(c *Config, f placedFile) error {
	stat, exists := s.stat(f.name)
	if exists && stat.Mode&unix.S_IFMT != unix.S_IFDIR {
		if err := unix.Unlinkat(s.directory, f.name, 0); err != nil {
			return err
		}
		exists = false
	}

	if !exists {
		return s.create(c, f.name, f.File)
	}
	if s.isCurrent(c, f) {
		return nil
	}
	return s.setRights(c, f.name, f.File)
}

func stagedName(n int) string { return path.Join(staging, strconv.Itoa(n)) }

// stage returns the files and links that have changed, and writes those that will be renamed. A certificate and its key then
// change in the same moment, and neither does if memory runs out.
func (s *fileStore) stage(c *Config, files []placedFile) (changed []placedFile, err error) {
	if err := s.prune(staging, nil); err != nil {
		return nil, err
	}
	if err := unix.Mkdirat(s.directory, staging, 0o700); err != nil {
		return nil, err
	}

	for _, f := range files {
		if f.kind() == unix.S_IFDIR || s.isCurrent(c, f) {
			continue
		}

		if !f.isMount {
			if err := s.create(c, stagedName(len(changed)), f.File); err != nil {
				return nil, fmt.Errorf("write %s: %w", f.Path, err)
			}
		}
		changed = append(changed, f)
	}

	return changed, nil
}

// install puts a changed file or link in its place.
func (s *fileStore) install(c *Config, f placedFile, staged string) error {
	if f.isMount {
		return s.rewrite(c, f)
	}

	if stat, _ := s.stat(f.name); stat.Mode&unix.S_IFMT == unix.S_IFDIR {
		if err := s.prune(f.name, nil); err != nil {
			return err
		}
	}

	err := unix.Renameat(s.directory, staged, s.directory, f.name)
	if err == unix.EBUSY || err == unix.EISDIR { // another mount hides the file
		return nil
	}
	return err
}

// programMarks begin a script and an ELF file.
var programMarks = []string{"#!", "\x7fELF"}

// IsProgram reports whether a file with some content waits for the container's next start if it is a mount of its own. A shell reads
// its script while that runs, and the kernel maps a binary. The mode says nothing: many certificates have the mode 755.
func IsProgram(content []byte) bool {
	return slices.ContainsFunc(programMarks, func(mark string) bool { return bytes.HasPrefix(content, []byte(mark)) })
}

// hasProgram reports whether the store's file with a name is a program.
func (s *fileStore) hasProgram(name string) bool {
	file, err := s.openFile(name, unix.O_RDONLY)
	if err != nil {
		return false // the attempt to write reports that
	}
	defer file.Close()

	head := make([]byte, 4)
	size, _ := file.Read(head)
	return IsProgram(head[:size])
}

// rewrite changes a file that is a mount of its own, and therefore cannot get another inode. It leaves a program as it is.
func (s *fileStore) rewrite(c *Config, f placedFile) error {
	if IsProgram(f.Content) || s.hasProgram(f.name) {
		return nil
	}

	file, err := s.openFile(f.name, unix.O_RDWR)
	if err != nil {
		return err
	}
	defer file.Close()

	// The room is taken first, so that a lack of it leaves the old content.
	size := int64(len(f.Content))
	if err := unix.Fallocate(int(file.Fd()), unix.FALLOC_FL_KEEP_SIZE, 0, size+1); err != nil {
		return err
	}
	if _, err := file.WriteAt(f.Content, 0); err != nil {
		return err
	}
	if err := file.Truncate(size); err != nil {
		return err
	}
	return s.setRights(c, f.name, f.File)
}

// removeOthers removes from the workload's directories all that is not among its files.
func (s *fileStore) removeOthers(files []placedFile) error {
	isKept := map[string]bool{}
	for _, f := range files {
		isKept[f.name] = true
	}

	for _, f := range files {
		if f.isMount && f.kind() == unix.S_IFDIR {
			if err := s.prune(f.name, isKept); err != nil {
				return fmt.Errorf("remove old files from %s: %w", f.Path, err)
			}
		}
	}
	return nil
}

// prune removes an entry and all below it, except those that are kept, and mount points with their parents.
func (s *fileStore) prune(name string, isKept map[string]bool) error {
	stat, exists := s.stat(name)
	flags := 0
	if stat.Mode&unix.S_IFMT == unix.S_IFDIR {
		flags = unix.AT_REMOVEDIR
		members, err := s.list(name)
		if err != nil {
			return err
		}

		for _, member := range members {
			if err := s.prune(path.Join(name, member), isKept); err != nil {
				return err
			}
		}
	}

	if !exists || isKept[name] {
		return nil
	}
	if err := unix.Unlinkat(s.directory, name, flags); err != unix.EBUSY && err != unix.ENOTEMPTY {
		return err
	}
	return nil
}

// isCurrent reports whether the store has a file as it should be.
func (s *fileStore) isCurrent(c *Config, f placedFile) bool {
	stat, exists := s.stat(f.name)
	owner, err := s.ownerOf(c, f.File)
	hasOwner := err == nil && stat.Uid == owner.UID && stat.Gid == owner.GID
	if !exists || !hasOwner {
		return false
	}

	switch f.kind() {
	case unix.S_IFDIR:
		return stat.Mode == f.Mode
	case unix.S_IFLNK:
		target := make([]byte, len(f.Content)+1)
		n, err := unix.Readlinkat(s.directory, f.name, target)
		return err == nil && bytes.Equal(target[:n], f.Content)
	}

	if stat.Mode != f.Mode|unix.S_IFREG || stat.Size != int64(len(f.Content)) {
		return false
	}

	file, err := s.openFile(f.name, unix.O_RDONLY)
	if err != nil {
		return false
	}
	defer file.Close()
	return beginsWith(file, f.Content)
}

// beginsWith reads in small parts, because the monitor shares the container's memory limit.
func beginsWith(file io.Reader, prefix []byte) bool {
	buffer := make([]byte, min(len(prefix), 32<<10))
	for part := range slices.Chunk(prefix, max(len(buffer), 1)) {
		if _, err := io.ReadFull(file, buffer[:len(part)]); err != nil || !bytes.Equal(buffer[:len(part)], part) {
			return false
		}
	}
	return true
}

func (s *fileStore) stat(name string) (stat unix.Stat_t, exists bool) {
	err := unix.Fstatat(s.directory, name, &stat, unix.AT_SYMLINK_NOFOLLOW)
	return stat, err == nil
}

func (s *fileStore) list(name string) ([]string, error) {
	directory, err := s.openFile(name, unix.O_RDONLY|unix.O_DIRECTORY)
	if err != nil {
		return nil, err
	}
	defer directory.Close()
	return directory.Readdirnames(0)
}

func (s *fileStore) openFile(name string, flags int) (*os.File, error) {
	fd, err := unix.Openat(s.directory, name, flags|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), name), nil
}
