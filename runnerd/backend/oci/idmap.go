package oci

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"sync"

	"go.podman.io/storage/pkg/idmap"
	"go.podman.io/storage/pkg/idtools"
	"golang.org/x/sys/unix"

	"colloid.net/ipc/fence"
)

// mappingSupport remembers which file systems allow ID-mapped mounts. It is safe for concurrent use.
type mappingSupport struct {
	byType sync.Map // from the type that statfs reports to a bool
}

// has reports whether the volumes in a directory can be mounted ID-mapped. A temporary failure is an error, because the
// alternative to mapping changes every file, even those of a running container that shares the volume.
func (m *mappingSupport) has(directory string) (bool, error) {
	var stat unix.Statfs_t
	if err := unix.Statfs(directory, &stat); err != nil {
		return false, err
	}
	if isSupported, isKnown := m.byType.Load(stat.Type); isKnown {
		return isSupported.(bool), nil
	}

	err := tryMapping(directory)
	if errors.Is(err, errors.ErrUnsupported) {
		slog.Warn("volumes cannot be mounted ID-mapped, so moving one changes the owner of every file", "error", err)
	} else if err != nil {
		return false, err
	}

	m.byType.Store(stat.Type, err == nil)
	return err == nil, nil
}

// tryMapping creates an ID-mapped mount of a directory and discards it. If the kernel refuses the mapping, the error matches
// errors.ErrUnsupported.
func tryMapping(directory string) error {
	mapping := []idtools.IDMap{{ContainerID: fence.FirstVolumeID, HostID: fence.FirstInstanceID, Size: fence.IDCount}}
	pid, stop, err := idmap.CreateUsernsProcess(mapping, mapping)
	if err != nil {
		return fmt.Errorf("create a user namespace: %w", err)
	}

	namespace, err := os.Open(fmt.Sprintf("/proc/%d/ns/user", pid))
	stop()
	if err != nil {
		return err
	}
	defer namespace.Close()

	mount, err := unix.OpenTree(unix.AT_FDCWD, directory, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return os.NewSyscallError("open_tree", err)
	}
	defer unix.Close(mount)

	change := unix.MountAttr{Attr_set: unix.MOUNT_ATTR_IDMAP, Userns_fd: uint64(namespace.Fd())}
	err = unix.MountSetattr(mount, "", unix.AT_EMPTY_PATH, &change)

	// EPERM means that the mount is mapped already, or that the file system belongs to an outer user namespace.
	if err == unix.EINVAL || err == unix.EPERM {
		err = fmt.Errorf("%w (%w)", errors.ErrUnsupported, err)
	}
	return os.NewSyscallError("mount_setattr", err)
}
