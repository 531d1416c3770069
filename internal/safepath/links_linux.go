package safepath

import (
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
	parent, err := Pin(directory)
	if err != nil {
		return ""
	}
	defer parent.Close()

	entry, err := parent.Child(name)
	if err != nil {
		return ""
	}
	defer entry.Close()

	var system unix.Statfs_t
	link, err := parent.describeLink(entry)
	if err != nil || unix.Fstatfs(int(entry.file.Fd()), &system) != nil { // usually it is no link
		return ""
	}

	// On a share, the server chooses the owners.
	if link.Owner != 0 || link.IsMovable || IsRemote(&system) {
		return ""
	}
	return link.Text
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
