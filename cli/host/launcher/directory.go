package launcher

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"colloid.net/cli/client/paths"
	"golang.org/x/sys/unix"
)

// prepareRoot creates the state root and refuses one that another user could tamper with.
func prepareRoot(path string) error {
	if !filepath.IsAbs(path) {
		return fmt.Errorf("state directory %q is not an absolute path", path)
	}
	if filepath.Clean(path) == "/" {
		return errors.New("the state directory cannot be /: choose a directory of its own with --directory")
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}

	switch err := os.Mkdir(path, 0o711); {
	case err == nil:
		if err := os.Chmod(path, 0o711); err != nil { // regardless of the umask
			return err
		}
	case !errors.Is(err, fs.ErrExist):
		return err
	}

	info, err := os.Lstat(path)
	if err != nil {
		return err
	}

	owner := info.Sys().(*syscall.Stat_t).Uid
	switch {
	case !info.IsDir():
		return fmt.Errorf("%s is not a directory (mode %v): move it away, or choose another with --directory", path, info.Mode())
	case owner != uint32(os.Geteuid()):
		return fmt.Errorf("state directory %s belongs to user %d, not to you (%d): choose another with --directory",
			path, owner, os.Geteuid())
	case info.Mode().Perm()&0o022 != 0:
		return fmt.Errorf("the state directory %s is writable by others (mode %04o): run chmod go-w on it", path,
			info.Mode().Perm())
	}

	return nil
}

// checkReachable returns an error if id lacks search permission on an ancestor of path.
func checkReachable(path string, id Identity) error {
	for dir := filepath.Clean(path); ; dir = filepath.Dir(dir) {
		info, err := os.Stat(dir)
		if err != nil {
			return err
		}

		stat := info.Sys().(*syscall.Stat_t)
		search := os.FileMode(0o001)
		switch {
		case id.User == 0:
			return nil
		case stat.Uid == id.User:
			search = 0o100
		case stat.Gid == id.Group:
			search = 0o010
		}

		if info.Mode().Perm()&search == 0 {
			return fmt.Errorf("meshd runs as user %s, which cannot access %s (mode %04o): chmod o+x it, "+
				"choose another directory, or set --user", id.Name, dir, info.Mode().Perm())
		}
		if dir == filepath.Dir(dir) {
			return nil
		}
	}
}

// prepareOwned creates a directory with the given mode, owned by id or, if id is nil, by the caller. If the owner
// changes, so does the owner of its contents.
func prepareOwned(path string, mode os.FileMode, id *Identity) error {
	if info, err := os.Lstat(path); err == nil && !info.IsDir() {
		return fmt.Errorf("%s is not a directory (mode %v): move it away", path, info.Mode())
	}
	if err := os.MkdirAll(path, mode); err != nil {
		return err
	}

	info, err := os.Lstat(path)
	if err != nil {
		return err
	}
	if !info.IsDir() {
		return fmt.Errorf("%s is not a directory", path)
	}

	if id != nil && info.Sys().(*syscall.Stat_t).Uid != id.User {
		if err := chownTree(path, id, true); err != nil {
			return fmt.Errorf("chown %s to user %s: %w", path, id.Name, err)
		}
	}

	return os.Chmod(path, mode)
}

// chownEntriesMax limits the files visited in a tree that an attacker may control.
const chownEntriesMax = 1 << 20

// chownTree changes ownership without following symlinks. It rejects hard-linked files, which may also exist outside
// the tree.
func chownTree(root string, id *Identity, recursive bool) error {
	tree, err := os.OpenRoot(root) // the old owner may swap a directory with a link meanwhile
	if err != nil {
		return err
	}
	defer tree.Close()

	entries := 0
	return fs.WalkDir(tree.FS(), ".", func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		entries++
		if entries > chownEntriesMax {
			return fmt.Errorf("more than %d files", chownEntriesMax)
		}

		info, err := entry.Info()
		if err != nil {
			return err
		}
		if info.Mode().IsRegular() && info.Sys().(*syscall.Stat_t).Nlink > 1 {
			return fmt.Errorf("%s has several hard links: remove it", filepath.Join(root, path))
		}

		err = tree.Lchown(path, int(id.User), int(id.Group))
		isSubdirectory := entry.IsDir() && path != "."
		if err == nil && isSubdirectory && !recursive {
			return fs.SkipDir
		}

		return err
	})
}

// ErrNoBinary means that a Colloid binary is not installed.
var ErrNoBinary = errors.New("not found")

// FindBinary searches for a Colloid binary in $COLLOID_LIBEXEC, next to the running executable, and in
// /usr/lib/colloid.
func FindBinary(name string, getenv func(string) string) (string, error) {
	var places []string
	if dir := getenv(paths.EnvironmentLibexec); dir != "" {
		places = append(places, dir)
	} else {
		if self, err := os.Executable(); err == nil {
			places = append(places, filepath.Dir(self))
		}
		places = append(places, paths.SystemLibexec)
	}

	for _, place := range places {
		path := filepath.Join(place, name)
		if info, err := os.Stat(path); err == nil && info.Mode().IsRegular() && unix.Access(path, unix.X_OK) == nil {
			return path, nil
		}
	}

	return "", fmt.Errorf("program %s %w in %q: install it there or set %s", name, ErrNoBinary, places,
		paths.EnvironmentLibexec)
}

// prepareHelper creates a helper's directory. If its user has changed, only the directory and its direct entries
// change owner: files further down may belong to workloads.
func prepareHelper(path string, id *Identity) error {
	if err := prepareOwned(path, 0o711, nil); err != nil || id == nil {
		return err
	}
	info, err := os.Lstat(path)
	if err != nil || info.Sys().(*syscall.Stat_t).Uid == id.User {
		return err
	}
	return chownTree(path, id, false)
}
