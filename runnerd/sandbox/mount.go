package sandbox

import (
	"errors"
	"fmt"
	"os"
	"path"
	"strings"

	"golang.org/x/sys/unix"
)

// Mounts are created detached and attached to targets opened with RESOLVE_IN_ROOT, so a symlink in an image cannot
// redirect them outside it.

const (
	attributesBasic = unix.MOUNT_ATTR_NOSUID | unix.MOUNT_ATTR_NODEV
	attributesData  = attributesBasic | unix.MOUNT_ATTR_NOEXEC
)

// newMount creates a detached mount of a new file system, with options such as "size=64k".
func newMount(kind string, attributes int, options ...string) (*os.File, error) {
	context, err := unix.Fsopen(kind, unix.FSOPEN_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("create a %s file system: %w", kind, err)
	}
	defer unix.Close(context)

	for _, option := range options {
		name, value, found := strings.Cut(option, "=")
		if found {
			err = unix.FsconfigSetString(context, name, value)
		} else {
			err = unix.FsconfigSetFlag(context, name)
		}

		if err != nil {
			return nil, fmt.Errorf("set option %s of a %s file system: %w", option, kind, err)
		}
	}

	if err := unix.FsconfigCreate(context); err != nil {
		return nil, fmt.Errorf("create a %s file system: %w", kind, err)
	}

	fd, err := unix.Fsmount(context, unix.FSMOUNT_CLOEXEC, attributes)
	if err != nil {
		return nil, fmt.Errorf("create a %s file system: %w", kind, err)
	}

	return os.NewFile(uintptr(fd), kind), nil
}

// copyMount returns a detached, private clone of a path with additional attributes.
func copyMount(directory int, at string, attributes uint64) (*os.File, error) {
	flags := uint(unix.OPEN_TREE_CLONE | unix.OPEN_TREE_CLOEXEC)
	if at == "" {
		flags |= unix.AT_EMPTY_PATH
	}

	fd, err := unix.OpenTree(directory, at, flags)
	if err != nil {
		return nil, fmt.Errorf("clone the mount of %s: %w", at, err)
	}

	file := os.NewFile(uintptr(fd), at)
	if err := setAttributes(file, attributes); err != nil {
		file.Close()
		return nil, err
	}

	return file, nil
}

func setAttributes(mount *os.File, attributes uint64) error {
	change := unix.MountAttr{Attr_set: attributes, Propagation: unix.MS_PRIVATE}
	if err := unix.MountSetattr(int(mount.Fd()), "", unix.AT_EMPTY_PATH, &change); err != nil {
		return fmt.Errorf("set attributes of the mount of %s: %w", mount.Name(), err)
	}
	return nil
}

// view is the new root during assembly.
type view struct{ root *os.File }

// open opens a path inside the root with O_PATH.
func (v view) open(at string, flags uint64) (*os.File, error) {
	how := unix.OpenHow{
		Flags: unix.O_PATH | unix.O_CLOEXEC | flags, Resolve: unix.RESOLVE_IN_ROOT | unix.RESOLVE_NO_MAGICLINKS,
	}
	at = strings.TrimPrefix(at, "/")
	if at == "" {
		at = "."
	}

	fd, err := unix.Openat2(int(v.root.Fd()), at, &how)
	if err != nil {
		return nil, fmt.Errorf("open %s in the container: %w", at, err)
	}

	return os.NewFile(uintptr(fd), "/"+at), nil
}

// directory opens a directory, creating it and its parents if necessary.
func (v view) directory(at string) (*os.File, error) {
	found, err := v.open(at, unix.O_DIRECTORY)
	if err == nil {
		return found, nil
	}
	if at == "/" || at == "." {
		return nil, err
	}

	parent, err := v.directory(path.Dir(at))
	if err != nil {
		return nil, err
	}
	defer parent.Close()

	if err := unix.Mkdirat(int(parent.Fd()), path.Base(at), 0o755); err != nil && err != unix.EEXIST {
		return nil, fmt.Errorf("create directory %s in the container: %w", at, err)
	}

	found, err = v.open(at, unix.O_DIRECTORY)
	switch {
	case errors.Is(err, unix.ENOTDIR):
		return nil, fmt.Errorf("%s is a file in the image, but must be a directory: use another path or image", at)
	case errors.Is(err, unix.ENOENT):
		return nil, fmt.Errorf("%s is a dangling link in the image, but must be a directory: use another path or image", at)
	}

	return found, err
}

// file opens a file, or makes an empty one.
func (v view) file(at string) (*os.File, error) {
	found, err := v.open(at, 0)
	if err == nil {
		return found, nil
	}

	parent, err := v.directory(path.Dir(at))
	if err != nil {
		return nil, err
	}
	defer parent.Close()

	fd, err := unix.Openat(int(parent.Fd()), path.Base(at),
		unix.O_CREAT|unix.O_EXCL|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0o644)
	if err == unix.EEXIST { // replace the image's dangling symlink
		_ = unix.Unlinkat(int(parent.Fd()), path.Base(at), 0)
		fd, err = unix.Openat(int(parent.Fd()), path.Base(at),
			unix.O_CREAT|unix.O_EXCL|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0o644)
	}

	if err != nil {
		return nil, fmt.Errorf("create %s in the container: %w", at, err)
	}

	unix.Close(fd)
	return v.open(at, 0)
}

// attach moves a detached mount onto place.
func attach(mount, place *os.File) error {
	flags := unix.MOVE_MOUNT_F_EMPTY_PATH | unix.MOVE_MOUNT_T_EMPTY_PATH
	if err := unix.MoveMount(int(mount.Fd()), "", int(place.Fd()), "", flags); err != nil {
		return fmt.Errorf("mount %s at %s: %w", mount.Name(), place.Name(), err)
	}
	return nil
}

// detach unmounts mount without affecting its clones. It refers to the mount through the working directory, because
// /proc may be unavailable, and then changes to the root.
func detach(mount *os.File) error {
	err := unix.Fchdir(int(mount.Fd()))
	if err == nil {
		err = unix.Unmount(".", unix.MNT_DETACH)
	}
	if err == nil {
		err = unix.Chdir("/")
	}
	if err != nil {
		return fmt.Errorf("unmount %s: %w", mount.Name(), err)
	}

	return nil
}

// attachDirectory attaches mount at a directory, creating it if necessary. It does not close mount.
func (v view) attachDirectory(mount *os.File, at string) error {
	place, err := v.directory(at)
	if err != nil {
		return err
	}
	defer place.Close()
	return attach(mount, place)
}

func (v view) attachFile(mount *os.File, at string) error {
	place, err := v.file(at)
	if err != nil {
		return err
	}
	defer place.Close()

	var stat unix.Stat_t
	if err := unix.Fstat(int(place.Fd()), &stat); err == nil && stat.Mode&unix.S_IFMT == unix.S_IFDIR {
		return fmt.Errorf("%s is a directory in the image, but must be a file: use another path or image", at)
	}

	return attach(mount, place)
}
