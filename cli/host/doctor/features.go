package doctor

import (
	"errors"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// feature is something that older or stricter kernels lack. Distributions add and remove features, so the version of a
// kernel says nothing about them.
type feature struct {
	name        string
	probe       func(Host) error // returns nil if the feature is present, or if it cannot tell
	level       string
	consequence string
	fix         string
}

var features = []feature{
	{"mount_setattr", probeMountAttributes, Fail, "containers cannot start", "upgrade to Linux 5.15 or later"},
	{
		"ID-mapped overlay layers", probeMappedLayers, Warn, "each start of a container first changes the owner of every file in its image",
		"optional: use Linux 5.19 or later, with the state directory on ext4, XFS or Btrfs",
	},
	{
		"single-issuer io_uring", probeRing, Warn, "meshd uses epoll",
		"optional: use Linux 6.0 or later, with kernel.io_uring_disabled=0",
	},
	{
		"Landlock version 2", probeLandlock, Warn, "only systemd confines volumed",
		"optional: use Linux 5.19 or later, with landlock in lsm= on the kernel command line",
	},
	{
		"SO_RCVMARK", probeReceiveMark, Warn, "IPv6 clients cannot reach UDP servers that listen on IPv4 only",
		"optional: use Linux 5.19 or later",
	},
}

func (h Host) checkFeatures(add report) {
	for _, f := range features {
		if err := f.probe(h); err != nil {
			add(f.level, "the kernel does not offer "+f.name+" ("+err.Error()+"), so "+f.consequence, f.fix)
		}
	}
}

// only returns err if it is one of the errors that mean that a feature is missing.
func only(err error, meanings ...error) error {
	for _, meaning := range meanings {
		if errors.Is(err, meaning) {
			return meaning
		}
	}
	return nil
}

func probeMountAttributes(Host) error {
	return only(unix.MountSetattr(-1, "", 0, new(unix.MountAttr)), unix.ENOSYS)
}

func probeRing(Host) error {
	const singleIssuer = 1 << 12              // came with multishot receive, which has no probe of its own
	parameters := [30]uint32{2: singleIssuer} // struct io_uring_params
	fd, _, errno := unix.Syscall(unix.SYS_IO_URING_SETUP, 1, uintptr(unsafe.Pointer(&parameters)), 0)
	if errno != 0 {
		return errno
	}

	unix.Close(int(fd))
	return nil
}

func probeLandlock(Host) error {
	version, _, errno := unix.Syscall(unix.SYS_LANDLOCK_CREATE_RULESET, 0, 0, unix.LANDLOCK_CREATE_RULESET_VERSION)
	if errno != 0 {
		return errno
	}
	if version < 2 {
		return errors.New("it has version 1")
	}
	return nil
}

func probeReceiveMark(Host) error {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil
	}
	defer unix.Close(fd)

	return only(unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVMARK, 1), unix.ENOPROTOOPT)
}

// probeMappedLayers mounts a read-only overlay of the state directory in a mount namespace of its own. It needs root.
func probeMappedLayers(h Host) error {
	mapping := []syscall.SysProcIDMap{{HostID: 1, Size: 1}}
	idle := exec.Command("sleep", "60")
	idle.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWUSER, UidMappings: mapping, GidMappings: mapping}
	if idle.Start() != nil {
		return nil
	}

	users, err := os.Open("/proc/" + strconv.Itoa(idle.Process.Pid) + "/ns/user")
	_ = idle.Process.Kill() // the descriptor keeps the namespace
	_ = idle.Wait()
	if err != nil {
		return nil
	}
	defer users.Close()

	directory, _ := fileSystemOf(h.Directory)
	result := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked, so the mounts end with the thread
		if unix.Unshare(unix.CLONE_NEWNS) != nil || unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, "") != nil {
			result <- nil
			return
		}
		result <- mountMappedLayer(directory, users)
	}()

	return only(<-result, unix.EINVAL, unix.ENOSYS, unix.EOPNOTSUPP)
}

func mountMappedLayer(directory string, users *os.File) error {
	tree, err := unix.OpenTree(unix.AT_FDCWD, directory, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return err
	}
	defer unix.Close(tree)

	change := unix.MountAttr{Attr_set: unix.MOUNT_ATTR_IDMAP, Userns_fd: uint64(users.Fd())}
	if err := unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH, &change); err != nil {
		return err
	}

	// Any two directories will do. An overlay without an upper layer needs two lower ones.
	const layer, other = "/etc", "/usr"
	if err := unix.MoveMount(tree, "", unix.AT_FDCWD, layer, unix.MOVE_MOUNT_F_EMPTY_PATH); err != nil {
		return err
	}
	return unix.Mount("probe", other, "overlay", unix.MS_RDONLY, "lowerdir="+layer+":"+other)
}
