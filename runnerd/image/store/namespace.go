package store

import (
	"fmt"
	"os"
	"strconv"

	"golang.org/x/sys/unix"

	"go.podman.io/storage/pkg/idmap"
	"go.podman.io/storage/pkg/idtools"
)

func makeNamespace(ids IDRange) (*os.File, error) {
	if ids.Count == 0 || ids.Base == 0 || uint64(ids.Base)+uint64(ids.Count) > 1<<32-1 {
		return nil, refuse("invalid container ID range: base %d, count %d", ids.Base, ids.Count)
	}

	mapping := []idtools.IDMap{{ContainerID: 0, HostID: int(ids.Base), Size: int(ids.Count)}}
	pid, end, err := idmap.CreateUsernsProcess(mapping, mapping)
	if err != nil {
		return nil, fmt.Errorf("create a user namespace for IDs starting at %d: %w", ids.Base, err)
	}
	defer end()

	return os.Open("/proc/" + strconv.Itoa(pid) + "/ns/user")
}

// mapMount creates target and mounts source there, ID-mapped through a user namespace.
func mapMount(source, target string, namespace *os.File) error {
	tree, err := unix.OpenTree(unix.AT_FDCWD, source, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return &os.PathError{Op: "open_tree", Path: source, Err: err}
	}
	defer unix.Close(tree)

	change := unix.MountAttr{
		Attr_set: unix.MOUNT_ATTR_IDMAP, Userns_fd: uint64(namespace.Fd()), Propagation: unix.MS_PRIVATE,
	}
	if err := unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH, &change); err != nil {
		return &os.PathError{Op: "mount_setattr", Path: source, Err: err}
	}
	if err := os.Mkdir(target, 0o700); err != nil {
		return err
	}
	if err := unix.MoveMount(tree, "", unix.AT_FDCWD, target, unix.MOVE_MOUNT_F_EMPTY_PATH); err != nil {
		return &os.PathError{Op: "move_mount", Path: target, Err: err}
	}

	return nil
}
