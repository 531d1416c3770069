package sandbox

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"colloid.net/internal/safepath"
	"colloid.net/ipc/fence"
)

// devices lists the harmless host device nodes that every sandbox gets.
var devices = []string{"null", "zero", "full", "random", "urandom", "tty"}

// FileControl is the socket in the instance's directory on which its init takes Exec requests.
const FileControl = "control"

// Host holds the descriptors and clone attributes that the shim prepares for the stage.
type Host struct {
	config *Config
	files  []*os.File
	store  *os.File // one of the files, which the monitor keeps
	nested bool     // held by the monitor, which is already in the namespaces
}

// Descriptors of the stage, after those of package shim.
const (
	descriptorStatus  = 7 // the init writes its child's wait status here
	descriptorControl = 8 // the listening socket for Exec
	descriptorStore   = 8 // in its place, the child of a monitor gets the file system for its files
	descriptorFirst   = 9 // the devices, the root, the mounts, the granted devices, the contents of the files
)

// OpenHost opens the host devices and mounts that the sandbox will contain. It needs CAP_SYS_ADMIN.
func OpenHost(c *Config, directory string, idle Idler) (host *Host, status *os.File, err error) {
	if err := c.Validate(); err != nil {
		return nil, nil, err
	}

	h := &Host{config: c}
	defer func() {
		if err != nil {
			h.Close()
		}
	}()

	status, statusWrite, err := os.Pipe()
	if err != nil {
		return nil, nil, err
	}

	h.files = append(h.files, statusWrite)
	control, err := listen(directory, c.UIDBase)
	if err != nil {
		status.Close()
		return nil, nil, err
	}

	h.files = append(h.files, control)
	if err := h.openMounts(idle); err != nil {
		status.Close()
		return nil, nil, err
	}

	if len(c.Files) > 0 {
		h.files = append(h.files, c.Contents)
	}
	return h, status, nil
}

func (h *Host) openMounts(idle Idler) error {
	if err := h.openDevices(); err != nil {
		return err
	}

	own, err := openOwn(h.config, idle)
	h.files = append(h.files, own...)
	if err != nil || len(h.config.Devices) == 0 {
		return err
	}

	nodes, err := makeNodes(h.config.Devices)
	if err == nil {
		h.files = append(h.files, nodes)
	}

	return err
}

func (h *Host) openDevices() error {
	for _, name := range devices {
		node, err := copyMount(unix.AT_FDCWD, "/dev/"+name, unix.MOUNT_ATTR_NOSUID|unix.MOUNT_ATTR_NOEXEC)
		if err != nil {
			return err
		}
		h.files = append(h.files, node)
	}
	return nil
}

// copySource is like copyMount, for the source of m.
func (m Mount) copySource(attributes uint64) (*os.File, error) {
	if !m.NoLinks {
		return copyMount(unix.AT_FDCWD, m.Source, attributes)
	}

	source, err := safepath.OpenMountSource(m.Source)
	if err != nil {
		return nil, err
	}
	defer source.Close()

	identity, err := safepath.Identity(source)
	if err != nil {
		return nil, err
	}
	if m.Identity != "" && identity != m.Identity {
		return nil, fmt.Errorf("%s has been replaced since it was checked", m.Source)
	}

	return copyMount(int(source.Fd()), "", attributes)
}

// openOwn clones the instance's root and configured mounts. On error it also returns those already opened.
func openOwn(c *Config, idle Idler) (list []*os.File, err error) {
	take := func(m Mount, attributes uint64) error {
		mount, err := m.copySource(attributes)
		if err == nil {
			list = append(list, mount)
		}
		return err
	}
	if c.Rootfs != "" {
		if err := take(Mount{Source: c.Rootfs}, attributesBasic); err != nil {
			return list, err
		}
	}

	for _, m := range c.Mounts {
		if m.Tmpfs {
			continue
		}

		attributes := uint64(attributesBasic)
		if m.ReadOnly {
			attributes |= unix.MOUNT_ATTR_RDONLY
		}
		if err := take(m, attributes); err != nil {
			return list, err
		}
		if err := mapOwners(list[len(list)-1], c, m.Owners, idle); err != nil {
			return list, fmt.Errorf("create an ID-mapped mount of %s: %w", m.Source, err)
		}
	}

	return list, nil
}

// listen binds the control socket. The path is reached through a descriptor: it may be longer than an
// address of a Unix socket. owner is the monitor's user on the host; see unixsock.ProvePrivilege.
func listen(directory string, owner uint32) (*os.File, error) {
	parent, err := unix.Open(directory, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", directory, err)
	}
	defer unix.Close(parent)

	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, fmt.Errorf("create the control socket: %w", err)
	}

	_ = unix.Unlinkat(parent, FileControl, 0)
	name := filepath.Join("/proc/self/fd", fmt.Sprint(parent), FileControl)
	err = unix.Bind(fd, &unix.SockaddrUnix{Name: name})
	if err == nil {
		err = unix.Fchmodat(parent, FileControl, 0o600, 0)
	}
	if err == nil {
		err = unix.Fchownat(parent, FileControl, int(owner), -1, unix.AT_SYMLINK_NOFOLLOW)
	}
	if err == nil {
		err = unix.Listen(fd, 16)
	}

	if err != nil {
		unix.Close(fd)
		return nil, fmt.Errorf("bind the control socket: %w", err)
	}

	return os.NewFile(uintptr(fd), FileControl), nil
}

// Descriptors returns the descriptors that the stage inherits, starting at 7.
func (h *Host) Descriptors() []uintptr {
	list := make([]uintptr, 0, len(h.files))
	for _, file := range h.files {
		list = append(list, file.Fd())
	}
	return list
}

// Attributes returns the clone flags and ID mappings. The cgroup namespace is created later, once the child is in its
// cgroup.
func (h *Host) Attributes() *syscall.SysProcAttr {
	if h.nested {
		return &syscall.SysProcAttr{Setsid: true}
	}

	c := h.config
	flags := uintptr(unix.CLONE_NEWUSER | unix.CLONE_NEWPID | unix.CLONE_NEWNS | unix.CLONE_NEWUTS |
		unix.CLONE_NEWIPC)
	if c.NetworkNamespace == "" {
		flags |= unix.CLONE_NEWNET
	}

	return &syscall.SysProcAttr{
		Setsid:      true,
		Cloneflags:  flags,
		UidMappings: []syscall.SysProcIDMap{{ContainerID: 0, HostID: int(c.UIDBase), Size: int(c.Count)}},
		GidMappings: []syscall.SysProcIDMap{{ContainerID: 0, HostID: int(c.GIDBase), Size: int(c.Count)}},
		// Without a mapping, the stage would run as the overflow user and lose its capabilities on exec.
		GidMappingsEnableSetgroups: true,
		Credential:                 &syscall.Credential{Uid: 0, Gid: 0},
	}
}

// Fork forks the stage in the configured network namespace, if there is one.
func (h *Host) Fork(fork func() (int, error)) (int, error) {
	if h.nested {
		return fork()
	}

	// A container's shim starts no other programs, and the profile forbids nothing, so the thread can stay in it.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if h.config.Rootfs != "" {
		enterProfile()
	}

	forkAsOwner := func() (int, error) { return forkAs(h.config.UIDBase, fork) }
	if h.config.NetworkNamespace == "" {
		return forkAsOwner()
	}

	target, err := unix.Open(h.config.NetworkNamespace, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return 0, fmt.Errorf("open network namespace %s: %w", h.config.NetworkNamespace, err)
	}
	defer unix.Close(target)

	runtime.LockOSThread()
	own, err := unix.Open("/proc/thread-self/ns/net", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		runtime.UnlockOSThread()
		return 0, fmt.Errorf("open the current network namespace: %w", err)
	}
	defer unix.Close(own)

	if err := unix.Setns(target, unix.CLONE_NEWNET); err != nil {
		runtime.UnlockOSThread()
		return 0, fmt.Errorf("enter network namespace %s: %w", h.config.NetworkNamespace, err)
	}

	pid, err := forkAsOwner()
	if unix.Setns(own, unix.CLONE_NEWNET) == nil {
		runtime.UnlockOSThread() // otherwise the thread is discarded with its goroutine
	}

	return pid, err
}

// forkAs calls fork with another effective user ID and unchanged capabilities, which makes that user the owner of the
// new user namespace. The kernel charges the inotify instances and watches in a user namespace to its owner
// (user_namespaces(7)). If that were root, one container could use up those of all others and of the host's services.
func forkAs(owner uint32, fork func() (int, error)) (int, error) {
	runtime.LockOSThread()
	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var capabilities [2]unix.CapUserData
	if err := unix.Capget(&header, &capabilities[0]); err != nil {
		runtime.UnlockOSThread()
		return 0, fmt.Errorf("read capabilities: %w", err)
	}

	become := func(uid uint32) error {
		const unchanged = ^uintptr(0)
		if _, _, errno := unix.RawSyscall(unix.SYS_SETRESUID, unchanged, uintptr(uid), unchanged); errno != 0 { // this thread only
			return errno
		}
		_ = unix.Prctl(unix.PR_SET_DUMPABLE, 1, 0, 0, 0) // runnerd identifies shims through /proc
		return unix.Capset(&header, &capabilities[0])
	}

	before := uint32(unix.Geteuid())
	defer func() {
		if become(before) == nil {
			runtime.UnlockOSThread() // otherwise the thread is discarded with its goroutine
		}
	}()

	if err := become(owner); err != nil {
		return 0, fmt.Errorf("become the container's user %d: %w", owner, err)
	}

	return fork()
}

// Close closes the shim's copies.
func (h *Host) Close() {
	for _, file := range h.files {
		if file != h.store {
			file.Close()
		}
	}
	h.files = nil
}

// inheritHost takes the mounts that the monitor inherited, in order to pass them on under the same numbers.
func inheritHost(c *Config, store *os.File) *Host {
	e := &entry{config: c}
	e.inherit()
	files := append([]*os.File{nil, store}, e.nodes...) // the monitor keeps the status pipe and the control socket
	if e.root != nil {
		files = append(files, e.root)
	}

	files = append(files, e.mounts...)
	if e.granted != nil {
		files = append(files, e.granted)
	}
	if e.contents != nil {
		files = append(files, e.contents)
	}

	return &Host{config: c, files: files, store: store, nested: true}
}

// Idler starts a process with the given attributes that does nothing until stop is called.
type Idler func(*syscall.SysProcAttr) (pid int, stop func(), err error)

// mapOwners makes a detached mount ID-mapped. A host directory stays unmapped if its file system lacks support for that, as
// NFS does. For a volume that is an error, because the container would own none of its files.
func mapOwners(mount *os.File, c *Config, owners Owners, idle Idler) error {
	if owners == OwnersShifted {
		return nil
	}

	mapping := func(base int) []syscall.SysProcIDMap { // ContainerID is the ID on disk
		switch owners {
		case OwnersHost:
			return []syscall.SysProcIDMap{{HostID: base, Size: IDCount}}
		case OwnersVolume:
			return []syscall.SysProcIDMap{{ContainerID: fence.FirstVolumeID, HostID: base, Size: IDCount}}
		}

		return []syscall.SysProcIDMap{
			{ContainerID: 1, HostID: base + 1, Size: Nobody - 1},
			{ContainerID: Nobody, HostID: base, Size: 1},
			{ContainerID: Nobody + 1, HostID: base + Nobody, Size: 1},
		}
	}

	pid, stop, err := idle(&syscall.SysProcAttr{
		Cloneflags: unix.CLONE_NEWUSER, UidMappings: mapping(int(c.UIDBase)), GidMappings: mapping(int(c.GIDBase)),
	})
	if err != nil {
		return err
	}
	defer stop()

	namespace, err := os.Open(fmt.Sprintf("/proc/%d/ns/user", pid))
	if err != nil {
		return err
	}
	defer namespace.Close()

	change := unix.MountAttr{Attr_set: unix.MOUNT_ATTR_IDMAP, Userns_fd: uint64(namespace.Fd())}
	err = unix.MountSetattr(int(mount.Fd()), "", unix.AT_EMPTY_PATH, &change)
	if err == unix.EINVAL && owners != OwnersVolume {
		return nil
	}

	return err
}

// SetSysctls applies c.Sysctls to the namespaces of process pid. It must run as the host's root, which owns the
// network namespace.
func SetSysctls(c *Config, pid int) error {
	if c == nil || len(c.Sysctls) == 0 {
		return nil
	}

	result := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked, so the thread is not reused
		result <- setSysctls(c, pid)
	}()

	return <-result
}

func setSysctls(c *Config, pid int) error {
	process, err := unix.PidfdOpen(pid, 0)
	if err == nil {
		err = unix.Setns(process, unix.CLONE_NEWNET|unix.CLONE_NEWIPC)
		unix.Close(process)
	}
	if err != nil {
		return fmt.Errorf("enter the container to set sysctls: %w", err)
	}

	for _, setting := range c.Sysctls {
		name, value, _ := strings.Cut(setting, "=")
		path := "/proc/sys/" + strings.ReplaceAll(name, ".", "/")
		err := os.WriteFile(path, []byte(value), 0)
		if errors.Is(err, unix.EACCES) { // since Linux 6.9, IPC parameters belong to the container's root
			const unchanged = ^uintptr(0)
			_, _, _ = unix.RawSyscall(unix.SYS_SETRESUID, unchanged, uintptr(c.UIDBase), unchanged)
			err = os.WriteFile(path, []byte(value), 0)
			_, _, _ = unix.RawSyscall(unix.SYS_SETRESUID, unchanged, 0, unchanged)
			_ = unix.Prctl(unix.PR_SET_DUMPABLE, 1, 0, 0, 0) // runnerd identifies shims through /proc
		}

		if err != nil {
			return fmt.Errorf("set sysctl %s: %w", name, err)
		}
	}

	return nil
}
