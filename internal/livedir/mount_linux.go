package livedir

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"

	"colloid.net/internal/safepath"
	"colloid.net/ipc/fence"
)

// PathOf returns a path that leads to an open file, whatever has become of its name.
func PathOf(file *os.File) string { return fmt.Sprint("/proc/self/fd/", file.Fd()) }

func examine(file *os.File) (status unix.Statx_t, err error) {
	err = unix.Statx(int(file.Fd()), "", unix.AT_EMPTY_PATH, unix.STATX_BASIC_STATS, &status)
	if err != nil {
		return status, fmt.Errorf("examine %s: %w", file.Name(), err)
	}
	return status, nil
}

func isMountRoot(s unix.Statx_t) bool { return s.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0 }

// isSealed reports whether a directory has the mode and the attribute of a stub. Only root can set that attribute.
func isSealed(s unix.Statx_t) bool {
	return s.Attributes&unix.STATX_ATTR_IMMUTABLE != 0 && s.Mode&0o7777 == 0
}

// IsStub reports whether a path leads to a stub or to its guard. Any user can tell.
func IsStub(path string) bool {
	var status unix.Statx_t
	err := unix.Statx(unix.AT_FDCWD, path, unix.AT_SYMLINK_NOFOLLOW, unix.STATX_BASIC_STATS, &status)
	return err == nil && status.Mode&unix.S_IFMT == unix.S_IFDIR && isSealed(status)
}

// MountGuardAt mounts the guard on the stub at a path, unless something is mounted there. It creates nothing.
func MountGuardAt(path string) error {
	stub, err := safepath.OpenDirectory(path)
	if err != nil {
		return err
	}
	defer stub.Close()

	status, err := examine(stub)
	if err != nil || isMountRoot(status) {
		return err
	}

	entries, err := os.ReadDir(PathOf(stub))
	isEmpty := err == nil && len(entries) == 0
	if !isEmpty || !isSealed(status) || status.Uid != 0 {
		return fmt.Errorf("%s is not the empty, immutable directory that was attached", path)
	}

	// The map lacks the ID 0 of the disk. No capability applies to a file whose owner has no ID.
	return mountMapped(stub, stub, 0)
}

// MountVolumeFrom mounts the directory's volume on its guard. root is the mount point of the volume's group.
func (d Directory) MountVolumeFrom(root string) error {
	// Another host may have replaced the volume's directory with a link.
	source, err := os.OpenFile(filepath.Join(root, d.Volume), unix.O_PATH|unix.O_DIRECTORY|unix.O_NOFOLLOW, 0)
	if errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("volume %s has no data yet", d.Volume)
	}
	if err != nil {
		return err
	}
	defer source.Close()

	guard, err := safepath.OpenDirectory(d.Path)
	if err != nil {
		return err
	}
	defer guard.Close()

	status, err := examine(guard)
	if err != nil {
		return err
	}
	if !isMountRoot(status) || !isSealed(status) {
		return fmt.Errorf("something else is mounted on %s", d.Path)
	}

	return mountMapped(source, guard, d.Attributes())
}

// Attributes returns those attributes of the volume's mount that depend on the record; see mount_setattr(2).
func (d Directory) Attributes() (attributes uint64) {
	if !d.FollowsLinks {
		attributes |= unix.MOUNT_ATTR_NOSYMFOLLOW
	}
	if d.IsReadOnly() {
		attributes |= unix.MOUNT_ATTR_RDONLY
	}
	return attributes
}

// CheckMappable returns an error if no guard could be mounted on the file system of an open directory. It mounts nothing.
func CheckMappable(directory *os.File) error {
	tree, err := cloneMapped(directory, 0)
	if err != nil {
		return err
	}
	return tree.Close()
}

// mountMapped binds a directory so that its files have the owners that a container sees. The mount has its attributes before any
// process can reach it.
func mountMapped(source, target *os.File, attributes uint64) error {
	tree, err := cloneMapped(source, attributes)
	if err != nil {
		return err
	}
	defer tree.Close()

	err = unix.MoveMount(int(tree.Fd()), "", int(target.Fd()), "", unix.MOVE_MOUNT_F_EMPTY_PATH|unix.MOVE_MOUNT_T_EMPTY_PATH)
	if err != nil {
		return fmt.Errorf("mount on %s: %w", target.Name(), err)
	}
	return nil
}

// cloneMapped returns a mount for mountMapped that is not attached anywhere.
func cloneMapped(source *os.File, attributes uint64) (*os.File, error) {
	owners, err := volumeOwners()
	if err != nil {
		return nil, fmt.Errorf("create a user namespace: %w", err)
	}
	defer owners.Close()

	tree, err := unix.OpenTree(int(source.Fd()), "", unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_EMPTY_PATH)
	if err != nil {
		return nil, fmt.Errorf("clone the mount of %s: %w", source.Name(), err)
	}

	// A clone that stayed a peer of its source would pass the mounts on top of it back to that source.
	change := unix.MountAttr{
		Attr_set:    attributes | unix.MOUNT_ATTR_IDMAP | unix.MOUNT_ATTR_NOSUID | unix.MOUNT_ATTR_NODEV,
		Propagation: unix.MS_PRIVATE,
		Userns_fd:   uint64(owners.Fd()),
	}
	if err := unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH, &change); err != nil {
		unix.Close(tree)
		return nil, fmt.Errorf("the file system of %s does not support ID-mapped mounts: %w", source.Name(), err)
	}
	return os.NewFile(uintptr(tree), source.Name()), nil
}

// volumeOwners returns a user namespace that maps the owners of a volume's files to the host's IDs 0 to 65535, and maps no other ID.
func volumeOwners() (*os.File, error) {
	mapping := []syscall.SysProcIDMap{{ContainerID: fence.FirstVolumeID, HostID: 0, Size: fence.IDCount}}

	// A namespace begins with a process. This one waits until its input closes.
	command := exec.Command("/bin/cat")
	command.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWUSER, UidMappings: mapping, GidMappings: mapping}
	input, err := command.StdinPipe()
	if err != nil {
		return nil, err
	}
	if err := command.Start(); err != nil {
		return nil, err
	}

	namespace, err := os.Open(fmt.Sprintf("/proc/%d/ns/user", command.Process.Pid))
	input.Close()
	_ = command.Wait() // only the namespace matters
	return namespace, err
}

// Unmount detaches the topmost mount at a path. It follows no link, and does not wait for the processes that use the mount.
func Unmount(path string) error {
	parent, err := safepath.OpenDirectory(filepath.Dir(path))
	if err != nil {
		return err
	}
	defer parent.Close()

	if err := unix.Unmount(filepath.Join(PathOf(parent), filepath.Base(path)), unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW); err != nil {
		return fmt.Errorf("unmount %s: %w", path, err)
	}
	return nil
}
