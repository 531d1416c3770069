package sandbox

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// masked lists the paths in /proc and /sys that expose the host, and readOnly those that configure it. They extend the
// usual OCI lists.
var (
	masked = []string{
		"/proc/acpi", "/proc/asound", "/proc/kcore", "/proc/keys", "/proc/latency_stats", "/proc/sched_debug",
		"/proc/scsi", "/proc/timer_list", "/proc/timer_stats", "/sys/firmware", "/sys/devices/virtual/powercap",
		"/proc/interrupts", // its counters reveal the timing of keystrokes and of other workloads
	}
	readOnly = []string{"/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"}
)

// entry holds the state of Enter.
type entry struct {
	view
	config   *Config
	nodes    []*os.File // the devices, inherited
	mounts   []*os.File // in the order of Config.Mounts
	granted  *os.File   // the nodes of Config.Devices, or nil
	contents *os.File   // of Config.Files, or nil
	null     *os.File
}

// Enter builds the container's root file system and pivots into it. It runs as PID 1 of the new namespaces, before any
// code from the image.
func Enter(c *Config) error {
	e := &entry{config: c}
	e.inherit()
	return run(e.takeRoot, e.mountProc, e.mountSys, e.mountDev, e.mask, e.fill)
}

func run(steps ...func() error) error {
	for _, step := range steps {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

// Separate unshares the state that new namespaces still share with the host, such as the session keyring.
func Separate() error {
	// Replace runnerd's session keyring with a new anonymous one.
	_, _, errno := unix.RawSyscall(unix.SYS_KEYCTL, unix.KEYCTL_JOIN_SESSION_KEYRING, 0, 0)
	if errno != 0 && errno != unix.ENOSYS {
		return fmt.Errorf("leave the session keyring: %w", errno)
	}
	if err := unix.Unshare(unix.CLONE_NEWCGROUP); err != nil {
		return fmt.Errorf("create cgroup namespace: %w", err)
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return fmt.Errorf("make mounts private: %w", err)
	}

	return nil
}

// fill adds the instance-specific parts to the root.
func (e *entry) fill() error {
	if err := run(e.linkMountTable, e.mountDevices, e.mountExtra, e.workingDirectory, e.finishRoot); err != nil {
		return err
	}

	if e.config.Hostname != "" {
		if err := unix.Sethostname([]byte(e.config.Hostname)); err != nil {
			return fmt.Errorf("set the host name: %w", err)
		}
	}

	if e.config.DomainName != "" {
		if err := unix.Setdomainname([]byte(e.config.DomainName)); err != nil {
			return fmt.Errorf("set the domain name: %w", err)
		}
	}

	return e.network()
}

// inherit wraps the descriptors that Host passed to this process.
func (e *entry) inherit() {
	next := descriptorFirst
	take := func(name string) *os.File {
		file := os.NewFile(uintptr(next), name)
		next++
		return file
	}

	for _, name := range devices {
		e.nodes = append(e.nodes, take("/dev/"+name))
	}

	e.null = e.nodes[0]
	if e.config.Rootfs != "" {
		e.root = take(e.config.Rootfs)
	}

	for _, m := range e.config.Mounts {
		if !m.Tmpfs {
			e.mounts = append(e.mounts, take(m.Source))
		}
	}

	if len(e.config.Devices) > 0 {
		e.granted = take("devices")
	}
	if len(e.config.Files) > 0 {
		e.contents = take("contents")
	}
}

// takeRoot mounts the container's root over the host's.
func (e *entry) takeRoot() error {
	if e.config.Rootfs == "" {
		var err error
		e.root, err = newMount("tmpfs", attributesBasic, "mode=0755", "size=1m", "nr_inodes=1024")
		if err != nil {
			return err
		}
	}
	return e.coverRoot()
}

// coverRoot mounts the new root over /.
func (e *entry) coverRoot() error {
	place, err := os.OpenFile("/", unix.O_PATH|unix.O_DIRECTORY, 0)
	if err != nil {
		return err
	}
	defer place.Close()
	return attach(e.root, place)
}

func (e *entry) mountProc() error {
	proc, err := newMount("proc", attributesData)
	if err != nil {
		return fmt.Errorf("%w: does the host hide parts of its own /proc?", err)
	}
	defer proc.Close()

	if e.config.NetworkNamespace == "" { // the network namespace is the instance's own
		for name, value := range map[string]string{
			"sys/net/ipv4/ip_unprivileged_port_start": "0", "sys/net/ipv4/ping_group_range": "0 65535",
		} {
			writeAt(proc, name, value)
		}
	}

	return e.attachDirectory(proc, "/proc")
}

// writeAt writes an optional setting that does not affect security. It ignores errors.
func writeAt(directory *os.File, name, value string) {
	fd, err := unix.Openat(int(directory.Fd()), name, unix.O_WRONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return
	}
	_, _ = unix.Write(fd, []byte(value))
	unix.Close(fd)
}

// mountSys creates a read-only /sys with the instance's cgroup and the host's topology. A real sysfs can be mounted
// only by the owner of the network namespace, which is usually runnerd.
func (e *entry) mountSys() error {
	sys, err := newMount("tmpfs", attributesData, "mode=0755", "size=4k", "nr_inodes=16")
	if err != nil {
		return err
	}
	defer sys.Close()

	for _, name := range []string{"fs", "fs/cgroup"} {
		if err := unix.Mkdirat(int(sys.Fd()), name, 0o755); err != nil {
			return fmt.Errorf("make /sys/%s: %w", name, err)
		}
	}

	if err := e.attachDirectory(sys, "/sys"); err != nil {
		return err
	}

	if groups, err := newMount("cgroup2", attributesData|unix.MOUNT_ATTR_RDONLY); err == nil { // fails if the host has no cgroup v2
		err = e.attachDirectory(groups, "/sys/fs/cgroup")
		groups.Close()
		if err != nil {
			return err
		}
	}

	if err := e.mountTopology(); err != nil {
		return err
	}

	return setAttributes(sys, unix.MOUNT_ATTR_RDONLY)
}

const groupTTY = 5

func (e *entry) mountDev() error {
	dev, err := newMount("tmpfs", unix.MOUNT_ATTR_NOSUID|unix.MOUNT_ATTR_NOEXEC, "mode=0755", "size=64k",
		fmt.Sprint("nr_inodes=", 64+4*len(e.config.Devices)))
	if err != nil {
		return err
	}
	defer dev.Close()

	if err := e.attachDirectory(dev, "/dev"); err != nil {
		return err
	}

	for n, name := range devices {
		if err := e.attachFile(e.nodes[n], "/dev/"+name); err != nil {
			return err
		}
	}

	for link, target := range map[string]string{
		"fd": "/proc/self/fd", "stdin": "/proc/self/fd/0", "stdout": "/proc/self/fd/1", "stderr": "/proc/self/fd/2",
		"ptmx": "pts/ptmx",
	} {
		if err := unix.Symlinkat(target, int(dev.Fd()), link); err != nil {
			return fmt.Errorf("make /dev/%s: %w", link, err)
		}
	}

	for _, m := range []struct {
		kind, at   string
		attributes int
		options    []string
	}{
		{"devpts", "/dev/pts", unix.MOUNT_ATTR_NOSUID | unix.MOUNT_ATTR_NOEXEC, []string{"ptmxmode=0666", "mode=0620",
			"max=1024", fmt.Sprint("gid=", min(groupTTY, e.config.Count-1))}},
		{"tmpfs", "/dev/shm", attributesData, []string{"mode=1777", e.config.shmSize()}},
		{"mqueue", "/dev/mqueue", attributesData, nil},
	} {
		mount, err := newMount(m.kind, m.attributes, m.options...)
		if err != nil {
			return err
		}

		err = e.attachDirectory(mount, m.at)
		mount.Close()
		if err != nil {
			return err
		}
	}

	if e.config.Rootfs != "" {
		return nil // syslog daemons create /dev/log
	}

	return setAttributes(dev, unix.MOUNT_ATTR_RDONLY)
}

// pendingMount is a detached mount and its target.
type pendingMount struct {
	mount    *os.File
	target   string
	isNested bool // see Mount.Nested
}

// mountExtra attaches the configured mounts and files, parents first.
func (e *entry) mountExtra() error {
	var pending []pendingMount
	for _, m := range e.config.Mounts {
		if !m.Tmpfs {
			pending = append(pending, pendingMount{mount: e.mounts[0], target: m.Target, isNested: m.Nested})
			e.mounts = e.mounts[1:]
			continue
		}

		attributes := attributesBasic
		if m.NoExec {
			attributes = attributesData
		}

		mount, err := newMount("tmpfs", attributes, m.tmpfsOptions()...)
		if err != nil {
			return err
		}
		pending = append(pending, pendingMount{mount: mount, target: m.Target})
	}

	files, err := e.storeFiles()
	if err != nil {
		return err
	}

	pending = append(pending, files...)
	slices.SortStableFunc(pending, func(a, b pendingMount) int { return parentsFirst(a.target, b.target) })
	for _, p := range pending {
		err := e.attachPending(p)
		isOutOfReach := p.isNested && errors.Is(err, unix.EACCES)
		if err != nil && !isOutOfReach {
			return err
		}
	}

	return nil
}

// parentsFirst orders mount targets by their depth. That also puts /var/run before /run/secrets/key, although only a link
// makes it a parent.
func parentsFirst(a, b string) int { return strings.Count(a, "/") - strings.Count(b, "/") }

func (e *entry) attachPending(p pendingMount) error {
	defer p.mount.Close()

	var stat unix.Stat_t
	if err := unix.Fstat(int(p.mount.Fd()), &stat); err != nil {
		return fmt.Errorf("stat %s: %w", p.mount.Name(), err)
	}
	if stat.Mode&unix.S_IFMT == unix.S_IFDIR {
		return e.attachDirectory(p.mount, p.target)
	}

	return e.attachFile(p.mount, p.target)
}

// storeFiles keeps runnerd's files in memory that belongs to the instance, never on a disk. It returns their detached
// mounts.
func (e *entry) storeFiles() (mounts []pendingMount, err error) {
	if len(e.config.Files) == 0 {
		return nil, nil
	}

	defer e.contents.Close()
	contents, unmap, err := mapContents(e.contents)
	if err != nil {
		return nil, err
	}
	defer unmap()

	if err := e.config.unpackContents(contents); err != nil {
		return nil, err
	}

	memory, err := e.openStore()
	if err != nil {
		return nil, err
	}
	defer memory.Close()

	// Before Linux 6.15, part of a detached mount cannot be cloned.
	if err := e.attachDirectory(memory, "/dev/shm"); err != nil {
		return nil, err
	}

	store := fileStore{directory: int(memory.Fd()), open: openIn(int(e.root.Fd()))}
	files, err := store.write(e.config)
	if err != nil {
		return nil, err
	}

	for _, f := range files {
		attributes := uint64(attributesBasic)
		if f.readOnly {
			attributes |= unix.MOUNT_ATTR_RDONLY
		}

		mount, err := copyMount(store.directory, f.name, attributes)
		if err != nil {
			return nil, err
		}
		mounts = append(mounts, pendingMount{mount: mount, target: f.target})
	}

	return mounts, detach(memory)
}

// openStore returns the file system for the files. A monitor supplies it, so that it can edit them later.
func (e *entry) openStore() (*os.File, error) {
	if e.config.Monitor {
		return os.NewFile(descriptorStore, "files"), nil
	}
	return newStore()
}

// linkMountTable provides /etc/mtab, as Docker does. Programs such as df read it, and some images have an empty file there.
func (e *entry) linkMountTable() error {
	if e.config.Rootfs == "" {
		return nil
	}

	etc, err := e.directory("/etc")
	if err != nil {
		return err
	}
	defer etc.Close()

	// A container whose disk is full starts without the link.
	_ = unix.Unlinkat(int(etc.Fd()), "mtab", 0)
	_ = unix.Symlinkat("/proc/mounts", int(etc.Fd()), "mtab")
	return nil
}

// workingDirectory creates the working directory if the image lacks it, as Docker does.
func (e *entry) workingDirectory() error {
	if e.config.WorkingDirectory == "" {
		return nil
	}
	directory, err := e.directory(e.config.WorkingDirectory)
	if err != nil {
		return err
	}
	return directory.Close()
}

func (e *entry) mask() error {
	for _, at := range masked {
		place, err := e.open(at, 0)
		if err != nil {
			continue // this kernel does not have it
		}

		err = e.maskOne(place)
		place.Close()
		if err != nil {
			return err
		}
	}

	for _, at := range readOnly {
		place, err := e.open(at, 0)
		if err != nil {
			continue
		}

		mount, err := copyMount(int(place.Fd()), "", attributesData|unix.MOUNT_ATTR_RDONLY)
		if err == nil {
			err = attach(mount, place)
			mount.Close()
		}

		place.Close()
		if err != nil {
			return fmt.Errorf("make %s read-only: %w", at, err)
		}
	}

	return nil
}

func (e *entry) maskOne(place *os.File) error {
	var stat unix.Stat_t
	if err := unix.Fstat(int(place.Fd()), &stat); err != nil {
		return err
	}

	var mount *os.File
	var err error
	if stat.Mode&unix.S_IFMT == unix.S_IFDIR {
		mount, err = newMount("tmpfs", attributesData|unix.MOUNT_ATTR_RDONLY, "mode=0755", "size=4k")
	} else {
		mount, err = e.copyNull()
	}

	if err != nil {
		return err
	}
	defer mount.Close()

	return attach(mount, place)
}

// copyNull clones the /dev/null mount, for masking another path.
func (e *entry) copyNull() (*os.File, error) {
	return copyMount(int(e.null.Fd()), "", unix.MOUNT_ATTR_NOSUID|unix.MOUNT_ATTR_NOEXEC)
}

// finishRoot applies the read-only setting and pivots to the new root.
func (e *entry) finishRoot() error {
	if e.config.ReadOnlyRoot || e.config.Rootfs == "" {
		if err := setAttributes(e.root, unix.MOUNT_ATTR_RDONLY); err != nil {
			return err
		}
	}

	if err := e.leaveOldRoot(); err != nil {
		return err
	}

	for _, file := range e.nodes {
		file.Close()
	}

	return nil
}

// leaveOldRoot pivots to the new root and unmounts the old one.
func (e *entry) leaveOldRoot() error {
	if err := unix.Fchdir(int(e.root.Fd())); err != nil {
		return fmt.Errorf("enter the new root: %w", err)
	}
	if err := unix.PivotRoot(".", "."); err != nil {
		return fmt.Errorf("change to the new root: %w", err)
	}
	if err := unix.Unmount(".", unix.MNT_DETACH); err != nil {
		return fmt.Errorf("detach the old root: %w", err)
	}
	if err := unix.Chdir("/"); err != nil {
		return fmt.Errorf("enter the new root: %w", err)
	}

	return e.root.Close()
}

// network brings up the loopback interface in a new network namespace.
func (e *entry) network() error {
	if e.config.NetworkNamespace != "" {
		return nil
	}

	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("bring lo up: %w", err)
	}
	defer unix.Close(fd)

	request, err := unix.NewIfreq("lo")
	if err != nil {
		return err
	}

	request.SetUint16(unix.IFF_UP)
	if err := unix.IoctlIfreq(fd, unix.SIOCSIFFLAGS, request); err != nil {
		return fmt.Errorf("bring lo up: %w", err)
	}

	return nil
}

// mountTopology exposes the parts of /sys from which allocators and runtimes read the CPU and memory layout.
func (e *entry) mountTopology() error {
	if e.config.Rootfs == "" {
		return nil
	}

	for _, at := range []string{"/sys/devices/system/cpu", "/sys/devices/system/node", "/sys/kernel/mm"} {
		mount, err := copyMount(unix.AT_FDCWD, at, attributesData|unix.MOUNT_ATTR_RDONLY)
		if err != nil {
			continue // not provided by this host
		}

		err = e.attachDirectory(mount, at)
		mount.Close()
		if err != nil {
			return err
		}
	}

	return nil
}
