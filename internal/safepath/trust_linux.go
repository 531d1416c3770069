package safepath

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// linksMax bounds the symbolic links of one path, as the kernel does.
const linksMax = 40

// OpenFile opens a trusted regular file for reading and returns it with its resolved path. Untrusted users cannot
// change it after the check.
func (u Users) OpenFile(path string) (*os.File, string, error) {
	real, err := u.resolve(path)
	if err != nil {
		return nil, "", err
	}

	file, err := os.OpenFile(real, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK|unix.O_NOCTTY, 0)
	if err != nil {
		return nil, "", err
	}

	var stat unix.Stat_t
	err = unix.Fstat(int(file.Fd()), &stat)
	if err == nil {
		err = u.checkFile(real, &stat)
	}
	if err != nil {
		file.Close()
		return nil, "", err
	}

	return file, real, nil
}

func (u Users) checkFile(path string, stat *unix.Stat_t) error {
	if stat.Mode&unix.S_IFMT != unix.S_IFREG {
		return fmt.Errorf("%s is not a regular file", path)
	}
	if !slices.Contains(u, stat.Uid) {
		return fmt.Errorf("%s belongs to uid %d, expected %s", path, stat.Uid, u)
	}
	if stat.Mode&0o022 != 0 {
		return fmt.Errorf("%s is writable by group or others (mode %04o): run chmod go-w on it",
			path, stat.Mode&0o7777)
	}

	return nil
}

// resolve walks the path as the kernel would and checks every step but the last file itself.
func (u Users) resolve(path string) (string, error) {
	if !filepath.IsAbs(path) || filepath.Clean(path) != path || strings.ContainsRune(path, 0) {
		return "", fmt.Errorf("%q is not a clean absolute path", path)
	}

	current, links := "/", 0
	rest := strings.Split(path[1:], "/")
	if err := u.checkDirectory("/"); err != nil {
		return "", err
	}

	for len(rest) > 0 {
		name := rest[0]
		rest = rest[1:]
		switch name {
		case "", ".":
			continue
		case "..":
			current = filepath.Dir(current)
			continue
		}

		next := filepath.Join(current, name)
		var stat unix.Stat_t
		if err := unix.Lstat(next, &stat); err != nil {
			return "", &os.PathError{Op: "open", Path: next, Err: err}
		}

		switch {
		case stat.Mode&unix.S_IFMT == unix.S_IFLNK:
			if !slices.Contains(u, stat.Uid) {
				return "", fmt.Errorf("symbolic link %s belongs to uid %d, expected %s", next, stat.Uid, u)
			}
			links++
			if links > linksMax {
				return "", fmt.Errorf("%s has more than %d symbolic links", path, linksMax)
			}

			target, err := os.Readlink(next)
			if err != nil {
				return "", err
			}
			if filepath.IsAbs(target) {
				current = "/"
			}

			rest = append(strings.Split(target, "/"), rest...)
		case len(rest) == 0:
			return next, nil
		default:
			if err := u.checkDirectory(next); err != nil {
				return "", err
			}
			current = next
		}
	}

	return "", fmt.Errorf("%s is a directory", path)
}

func (u Users) checkDirectory(path string) error {
	var stat unix.Stat_t
	if err := unix.Lstat(path, &stat); err != nil {
		return &os.PathError{Op: "open", Path: path, Err: err}
	}

	switch {
	case stat.Mode&unix.S_IFMT != unix.S_IFDIR:
		return fmt.Errorf("%s is not a directory", path)
	case !slices.Contains(u, stat.Uid):
		return fmt.Errorf("directory %s belongs to uid %d, expected %s", path, stat.Uid, u)
	case stat.Mode&0o022 != 0 && stat.Mode&unix.S_ISVTX == 0:
		return fmt.Errorf("directory %s is writable by group or others (mode %04o): run chmod go-w on it",
			path, stat.Mode&0o7777)
	}

	return nil
}

// String lists the users for a message.
func (u Users) String() string {
	names := make([]string, len(u))
	for i, uid := range u {
		names[i] = fmt.Sprintf("uid %d", uid)
	}
	return strings.Join(names, " or ")
}

// MakeDirectory durably creates a directory with mode 0755 in parent, unless the name exists. owner is its user and group.
// No link is followed, as in OpenDirectory.
func MakeDirectory(parent, name string, owner int) error {
	above, err := OpenDirectory(parent)
	if err != nil {
		return err
	}
	defer above.Close()

	err = unix.Mkdirat(int(above.Fd()), name, 0o755)
	if errors.Is(err, unix.EEXIST) {
		return nil
	}
	if err != nil {
		return err
	}

	return handOver(above, name, owner)
}

// handOver gives a new directory to its owner. Whoever can write to the parent may have put another directory in its place.
// An empty one does no harm, because that user could as well replace it with their own.
func handOver(above *os.File, name string, owner int) error {
	fd, err := unix.Openat(int(above.Fd()), name, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	directory := os.NewFile(uintptr(fd), name)
	defer directory.Close()

	if _, err := directory.Readdirnames(1); !errors.Is(err, io.EOF) {
		return cmp.Or(err, errors.New("another directory has taken its place"))
	}

	// A file server that maps all users to one refuses both changes.
	if err := cmp.Or(unix.Fchmod(fd, 0o755), unix.Fchown(fd, owner, owner)); err != nil && !errors.Is(err, fs.ErrPermission) {
		return err
	}
	return unix.Fsync(fd)
}
