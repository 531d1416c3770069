package safepath

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// remoteFileSystems are the types, from statfs(2), whose files can be on a server.
var remoteFileSystems = []int64{
	unix.NFS_SUPER_MAGIC, unix.CIFS_SUPER_MAGIC, unix.SMB2_SUPER_MAGIC, unix.CEPH_SUPER_MAGIC, unix.V9FS_MAGIC, unix.FUSE_SUPER_MAGIC,
}

// IsRemote reports whether the files of a file system can be on a server.
func IsRemote(system *unix.Statfs_t) bool { return slices.Contains(remoteFileSystems, system.Type) }

// ResolveRootLinks resolves the links in an absolute path that only root can have put there. Any other link may be a
// container's, and stays in the result, which OpenMountSource then refuses. The path need not exist.
func ResolveRootLinks(path string) (string, error) {
	resolved, rest := "/", path
	for links := 0; rest != ""; {
		var name string
		name, rest, _ = strings.Cut(rest, "/")
		next := filepath.Join(resolved, name)

		target := rootLink(resolved, name)
		if target == "" {
			resolved = next
			continue
		}

		links++
		if links > linksMax {
			return "", fmt.Errorf("resolve %s: %w", path, unix.ELOOP)
		}
		if filepath.IsAbs(target) {
			resolved = "/"
		}
		rest = target + "/" + rest
	}

	return resolved, nil
}

// rootLink returns the target of an entry in a directory if that is a link of root's, or "".
func rootLink(directory, name string) string {
	parent, err := OpenDirectory(directory)
	if err != nil {
		return ""
	}
	defer parent.Close()

	fd, err := unix.Openat(int(parent.Fd()), name, unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return ""
	}
	defer unix.Close(fd)

	var target [unix.PathMax]byte
	size, err := unix.Readlinkat(fd, "", target[:])
	if err != nil { // it is not a link
		return ""
	}

	var link, above unix.Stat_t
	var system unix.Statfs_t
	if cmp.Or(unix.Fstat(fd, &link), unix.Fstat(int(parent.Fd()), &above), unix.Fstatfs(fd, &system)) != nil {
		return ""
	}

	// Whoever can write to a directory can move one of root's links there. On a share, the server chooses the owners.
	othersCanWrite := above.Uid != 0 || above.Mode&0o002 != 0 || (above.Mode&0o020 != 0 && above.Gid != 0)
	if link.Uid != 0 || othersCanWrite || IsRemote(&system) {
		return ""
	}
	return string(target[:size])
}

// OpenResolved opens a file or a directory for reading. It fails with ELOOP if a link has taken the place of any part of the
// path, except where openat2(2) is unavailable. It does not wait for a pipe.
func OpenResolved(path string) (*os.File, error) {
	how := unix.OpenHow{
		Flags:   unix.O_RDONLY | unix.O_CLOEXEC | unix.O_NOFOLLOW | unix.O_NONBLOCK | unix.O_NOCTTY,
		Resolve: unix.RESOLVE_NO_SYMLINKS,
	}

	fd, err := unix.Openat2(unix.AT_FDCWD, path, &how)
	if err == unix.ENOSYS || err == unix.EPERM { // before Linux 5.6, or under an old seccomp filter
		fd, err = unix.Open(path, int(how.Flags), 0)
	}
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: path, Err: err}
	}
	return os.NewFile(uintptr(fd), path), nil
}

// NameOf returns the path of an open file as the mount table spells it. That differs from the name that opened the file after
// a rename, or on a file system that ignores case.
func NameOf(file *os.File) (string, error) {
	return os.Readlink(fmt.Sprint("/proc/self/fd/", file.Fd()))
}

// Identity returns the device and the inode of an open file, by which another process can tell that it has opened the same.
func Identity(file *os.File) (string, error) {
	var info unix.Stat_t
	if err := unix.Fstat(int(file.Fd()), &info); err != nil {
		return "", &os.PathError{Op: "stat", Path: file.Name(), Err: err}
	}
	return fmt.Sprintf("%d:%d", info.Dev, info.Ino), nil
}
