package workload

import (
	"math"
	"slices"
	"strconv"
	"strings"

	"colloid.net/internal/workload/syntax"
)

// Container holds the settings that apply only to OCI containers.
type Container struct {
	ShmMiB   uint32 // size of /dev/shm; 0 means 64
	Tmpfs    []Tmpfs
	Ulimits  []Ulimit
	WorkDir  string   // empty means the image's
	Hostname string   // empty means a name unique to the instance
	Init     bool     // run a minimal init as PID 1, which reaps orphans and forwards signals
	Sysctls  []string // NAME=VALUE
	CapAdd   []string // Linux capabilities, in upper case and without CAP_
	CapDrop  []string // like CapAdd; ALL drops every default capability
	Devices  []Device
	Groups   []string // supplementary groups, by name or number

	// Dropped lists the privileges that the container has asked for and does not get. They are named if it fails.
	Dropped []string

	UnsetVariables []string // names of variables of the image that the container does not get

	DomainName string   // follows the host name in /etc/hosts, and is the NIS domain name
	DNSOptions []string // for resolv.conf, after those of the host
	DNS        []string // addresses of name servers; empty means the host's
	DNSSearch  []string // search domains; empty means the host's, and "." means none
	ExtraHosts []string // NAME=ADDRESS or NAME=HostGateway, for /etc/hosts
}

// Tmpfs is an in-memory file system.
type Tmpfs struct {
	Path     string
	SizeMiB  uint32 // 0 means half of the host's memory; the memory limit applies in any case
	Mode     uint16 // mode of its root directory; 0 means 1777
	UID, GID uint16 // owner of its root directory
	NoExec   bool
}

// Ulimit is a resource limit; see setrlimit(2).
type Ulimit struct {
	Name       string // for example "nofile"
	Soft, Hard uint64
}

// Unlimited is the Ulimit value for no limit.
const Unlimited uint64 = math.MaxUint64

// Limits of the container keys.
const (
	TmpfsMax   = 128
	SysctlsMax = 64
	GroupsMax  = 32
)

// These lists are in the order of the kernel's numbers, which are the same on amd64 and arm64.
var (
	ulimitNames = strings.Fields(`cpu fsize data stack core rss nproc nofile memlock as locks sigpending msgqueue nice
		rtprio rttime`)
	signalNames = strings.Fields(`HUP INT QUIT ILL TRAP ABRT BUS FPE KILL USR1 SEGV USR2 PIPE ALRM TERM STKFLT CHLD
		CONT STOP TSTP TTIN TTOU URG XCPU XFSZ VTALRM PROF WINCH IO PWR SYS`)
	linuxCapabilities = strings.Fields(`CHOWN DAC_OVERRIDE DAC_READ_SEARCH FOWNER FSETID KILL SETGID SETUID SETPCAP
		LINUX_IMMUTABLE NET_BIND_SERVICE NET_BROADCAST NET_ADMIN NET_RAW IPC_LOCK IPC_OWNER SYS_MODULE SYS_RAWIO
		SYS_CHROOT SYS_PTRACE SYS_PACCT SYS_ADMIN SYS_BOOT SYS_NICE SYS_RESOURCE SYS_TIME SYS_TTY_CONFIG MKNOD LEASE
		AUDIT_WRITE AUDIT_CONTROL SETFCAP MAC_OVERRIDE MAC_ADMIN SYSLOG WAKE_ALARM BLOCK_SUSPEND AUDIT_READ PERFMON BPF
		CHECKPOINT_RESTORE`)
)

// LinuxCapabilityName returns the name of a capability that the kernel has, such as CAP_KILL for 5.
func LinuxCapabilityName(number uintptr) string { return "CAP_" + linuxCapabilities[number] }

// Resource returns the RLIMIT_ number of the limit, or -1 if its name is unknown.
func (u Ulimit) Resource() int { return slices.Index(ulimitNames, u.Name) }

const (
	signalRealTime = 34 // SIGRTMIN as glibc defines it
	signalMax      = 64
)

// SignalNumber converts "SIGQUIT", "quit", "3" or "SIGRTMIN+3" to a signal number. It returns 0 for other input.
func SignalNumber(text string) uint8 {
	if n, ok := number(text, signalMax); ok {
		return uint8(n)
	}

	name := strings.TrimPrefix(strings.ToUpper(text), "SIG")
	if name == "RTMIN" {
		return signalRealTime
	}

	if offset, found := strings.CutPrefix(name, "RTMIN+"); found {
		if n, ok := number(offset, signalMax-signalRealTime); ok {
			return signalRealTime + uint8(n)
		}
	}

	return uint8(slices.Index(signalNames, name) + 1)
}

func signalName(n uint8) string {
	if n >= 1 && int(n) <= len(signalNames) {
		return "SIG" + signalNames[n-1]
	}
	return strconv.Itoa(int(n))
}

// NamespacedSysctl reports whether name is a kernel parameter of a container's own network or IPC namespace.
func NamespacedSysctl(name string) bool {
	for part := range strings.SplitSeq(name, ".") {
		if !validToken(part, "-") {
			return false
		}
	}

	switch name {
	case "kernel.msgmax", "kernel.msgmnb", "kernel.msgmni", "kernel.sem", "kernel.shmall", "kernel.shmmax",
		"kernel.shmmni", "kernel.shm_rmid_forced":
		return true
	}

	return strings.HasPrefix(name, "net.") || strings.HasPrefix(name, "fs.mqueue.")
}

func readShmSize(r *blockReader, s *syntax.Statement) {
	r.spec.Container.ShmMiB = r.mebibytes(s.Arguments[0])
}

func readWorkDir(r *blockReader, s *syntax.Statement) { r.spec.Container.WorkDir = s.Arguments[0].Text }

func readHostname(r *blockReader, s *syntax.Statement) {
	r.spec.Container.Hostname = s.Arguments[0].Text
}

func readInit(r *blockReader, s *syntax.Statement) { r.spec.Container.Init = r.boolean(s.Arguments[0]) }

func readCapAdd(r *blockReader, s *syntax.Statement) { r.spec.Container.CapAdd = capabilityList(s) }

func readCapDrop(r *blockReader, s *syntax.Statement) { r.spec.Container.CapDrop = capabilityList(s) }

func readDropped(r *blockReader, s *syntax.Statement) { r.spec.Container.Dropped = texts(s.Arguments) }

// IsNeverGranted reports whether a Linux capability would break the sandbox, so that no host policy can grant it.
func IsNeverGranted(capability string) bool {
	return slices.Contains([]string{
		"SYS_ADMIN", "SYS_MODULE", "SYS_RAWIO", "SYS_BOOT", "SYS_PTRACE", "BPF", "PERFMON",
		"CHECKPOINT_RESTORE", "MAC_ADMIN", "MAC_OVERRIDE", "DAC_READ_SEARCH",
	}, capability)
}

func capabilityList(s *syntax.Statement) (list []string) {
	for name := range strings.SplitSeq(strings.Join(texts(s.Arguments), ","), ",") {
		list = append(list, strings.TrimPrefix(strings.ToUpper(name), "CAP_"))
	}
	slices.Sort(list)
	return slices.Compact(list)
}

func readStopSignal(r *blockReader, s *syntax.Statement) {
	r.spec.StopSignal = SignalNumber(s.Arguments[0].Text)
	if r.spec.StopSignal == 0 {
		r.expected(s.Arguments[0], "a signal such as SIGQUIT or 3")
	}
}

const tmpfsUsage = "/PATH [size=64mb] [mode=1777] [uid=0] [gid=0] [exec=false]"

func readTmpfs(r *blockReader, s *syntax.Statement) {
	t := Tmpfs{Path: s.Arguments[0].Text}
	r.options(s.Arguments[1:], tmpfsUsage, func(name string, value syntax.Word) bool {
		switch name {
		case "size":
			t.SizeMiB = r.mebibytes(value)
		case "uid":
			t.UID = uint16(r.number(value, 0, math.MaxUint16, "a user ID from 0 to 65535"))
		case "gid":
			t.GID = uint16(r.number(value, 0, math.MaxUint16, "a group ID from 0 to 65535"))
		case "exec":
			t.NoExec = !r.boolean(value)
		case "mode":
			mode, err := strconv.ParseUint(value.Text, 8, 12)
			t.Mode = uint16(mode)
			return err == nil && mode != 0
		default:
			return false
		}

		return true
	})

	r.place(s)
	r.spec.Container.Tmpfs = append(r.spec.Container.Tmpfs, t)
}

func encodeTmpfsOptions(w *tlvWriter, kind byte, s *Spec) {
	for i, t := range s.Container.Tmpfs {
		hasOptions := t.UID != 0 || t.GID != 0 || t.NoExec
		w.putIf(hasOptions, kind, numbers(uint16(i), t.UID, t.GID, uint16(boolByte(t.NoExec)))...)
	}
}

func decodeTmpfsOptions(r *reader, s *Spec) {
	if i := r.uvarint(); i < uint64(len(s.Container.Tmpfs)) {
		t := &s.Container.Tmpfs[i]
		t.UID = uint16(r.uvarint())
		t.GID = uint16(r.uvarint())
		t.NoExec = r.uvarint() != 0
	}
}

func readGroups(r *blockReader, s *syntax.Statement) { r.spec.Container.Groups = texts(s.Arguments) }

func readUnsetVariable(r *blockReader, s *syntax.Statement) {
	r.place(s)
	r.spec.Container.UnsetVariables = append(r.spec.Container.UnsetVariables, s.Arguments[0].Text)
}

func (c *Container) checkUnsetVariables(l *problems) {
	for i, name := range c.UnsetVariables {
		if !validVariable(name) {
			l.add("unset_env", i, "invalid variable %q, expected a name of letters, digits and _", name)
		}
	}
}

func (c *Container) checkGroups(l *problems) {
	l.need(len(c.Groups) <= GroupsMax, "group_add", "%d groups, expected at most %d", len(c.Groups), GroupsMax)
	for _, group := range c.Groups {
		id, _ := strconv.ParseUint(group, 10, 64) // 0 for a name
		l.need(validToken(group, ".-") && id <= math.MaxUint16, "group_add",
			"invalid group %q, expected a name or a number up to 65535", group)
	}
}

func readUlimit(r *blockReader, s *syntax.Statement) {
	name, values, ok := r.assignment(s)
	if !ok {
		return
	}

	limit := func(text string) uint64 {
		if text == "unlimited" || text == "-1" {
			return Unlimited
		}
		return r.number(syntax.Word{Position: s.Position, Text: text}, 0, Unlimited, "a number or unlimited")
	}

	soft, hard, both := strings.Cut(values, ":")
	u := Ulimit{Name: name.Text, Soft: limit(soft)}
	u.Hard = u.Soft
	if both {
		u.Hard = limit(hard)
	}

	r.place(s)
	r.spec.Container.Ulimits = append(r.spec.Container.Ulimits, u)
}

func readSysctl(r *blockReader, s *syntax.Statement) {
	if name, value, ok := r.assignment(s); ok {
		r.place(s)
		r.spec.Container.Sysctls = append(r.spec.Container.Sysctls, name.Text+"="+value)
	}
}

func (c *Container) lines(w *lineWriter) {
	w.putIf(c.WorkDir != "", "workdir", syntax.Quote(c.WorkDir))
	w.putIf(c.Hostname != "", "hostname", c.Hostname)
	w.putIf(len(c.Groups) > 0, "group_add", c.Groups...)
	for _, name := range c.UnsetVariables {
		w.put("unset_env", name)
	}
	w.putIf(c.Init, "init", "true")
	w.putIf(c.ShmMiB != 0, "shm_size", formatUnits(c.ShmMiB, memoryUnits))

	for _, t := range c.Tmpfs {
		words := []string{syntax.Quote(t.Path)}
		if t.SizeMiB != 0 {
			words = append(words, "size="+formatUnits(t.SizeMiB, memoryUnits))
		}
		if t.Mode != 0 {
			words = append(words, "mode="+strconv.FormatUint(uint64(t.Mode), 8))
		}
		if t.UID != 0 || t.GID != 0 {
			words = append(words, "uid="+strconv.Itoa(int(t.UID)), "gid="+strconv.Itoa(int(t.GID)))
		}
		if t.NoExec {
			words = append(words, "exec=false")
		}
		w.put("tmpfs", words...)
	}

	limit := func(n uint64) string {
		if n == Unlimited {
			return "unlimited"
		}
		return strconv.FormatUint(n, 10)
	}

	for _, u := range c.Ulimits {
		w.put("ulimit", u.Name, limit(u.Soft)+":"+limit(u.Hard))
	}

	for _, setting := range c.Sysctls {
		name, value, _ := strings.Cut(setting, "=")
		w.put("sysctl", name, syntax.Quote(value))
	}

	w.putIf(len(c.CapAdd) > 0, "cap_add", c.CapAdd...)
	w.putIf(len(c.CapDrop) > 0, "cap_drop", c.CapDrop...)
	w.putIf(len(c.Dropped) > 0, "dropped", c.Dropped...)
	for _, d := range c.Devices {
		w.put("device", d.words()...)
	}

	c.nameLines(w)
}

func (s *Spec) checkContainer(l *problems) {
	c := &s.Container
	l.need(s.StopSignal <= signalMax, "stop_signal", "signal %d does not exist, expected 1 to 64", s.StopSignal)
	l.need(s.StopSignal == 0 || s.Runtime != RuntimeWasm, "stop_signal", "modules do not receive signals; remove this setting")
	if s.Runtime != RuntimeOCI {
		var given lineWriter
		c.lines(&given)
		for _, line := range given {
			l.add(line.key, 0, "this key applies only to containers; remove it or use image")
		}
		return
	}

	l.need(c.WorkDir == "" || validPath(c.WorkDir), "workdir", "invalid path %q, expected a clean absolute path",
		c.WorkDir)
	validHostname := len(c.Hostname) <= 64 && validToken(c.Hostname, ".-")
	l.need(c.Hostname == "" || validHostname, "hostname",
		"invalid host name %q, expected at most 64 letters, digits, dots and hyphens", c.Hostname)

	for i, t := range c.Tmpfs[:min(len(c.Tmpfs), TmpfsMax+1)] {
		switch {
		case i == TmpfsMax:
			l.add("tmpfs", i, "%d mounts, expected at most %d", len(c.Tmpfs), TmpfsMax)
		case !ValidFilePath(t.Path) || t.Mode > 0o7777:
			l.add("tmpfs", i, "cannot mount at %q, expected a clean absolute path outside /proc, /sys and /dev "+
				"(shm_size resizes /dev/shm)", t.Path)
		case slices.ContainsFunc(c.Tmpfs[:i], func(o Tmpfs) bool { return o.Path == t.Path }),
			slices.ContainsFunc(s.Volumes, func(v Volume) bool { return v.MountPath == t.Path }):
			l.add("tmpfs", i, "%s is mounted twice; remove one", t.Path)
		}
	}

	c.checkKernelSettings(l)
	c.checkDevices(l)
	c.checkGroups(l)
	c.checkUnsetVariables(l)
	c.checkNames(l)
	isConfined := s.NetworkMode == NetworkInternal || s.NetworkMode == NetworkNone
	l.need(len(c.DNS) == 0 || !isConfined, "dns", "with network_mode %v, no query is sent to a name server; remove dns", s.NetworkMode)
	checkLinuxCapabilities(l, "cap_add", c.CapAdd)
	checkLinuxCapabilities(l, "cap_drop", c.CapDrop)
	for _, name := range c.Dropped {
		l.need(validToken(name, ":-"), "dropped", "invalid privilege %q, expected a name such as SYS_ADMIN", name)
	}
}

func (c *Container) checkKernelSettings(l *problems) {
	seen := map[string]bool{}
	for i, u := range c.Ulimits {
		switch {
		case u.Resource() < 0:
			l.add("ulimit", i, "unknown limit %q, expected one of %s", u.Name, strings.Join(ulimitNames, ", "))
		case u.Soft > u.Hard:
			l.add("ulimit", i, "the soft limit exceeds the hard limit, expected SOFT:HARD")
		case seen[u.Name]:
			l.add("ulimit", i, "%s is given twice; remove one", u.Name)
		}

		seen[u.Name] = true
	}

	l.need(len(c.Sysctls) <= SysctlsMax, "sysctl", "%d parameters, expected at most %d", len(c.Sysctls), SysctlsMax)
	for i, setting := range c.Sysctls {
		name, value, _ := strings.Cut(setting, "=")
		switch {
		case !NamespacedSysctl(name):
			l.add("sysctl", i, "%q is not namespaced and must be set on the host, expected net.*, fs.mqueue.*, "+
				"kernel.shm*, kernel.msg* or kernel.sem", name)
		case value == "" || !validText(value):
			l.add("sysctl", i, "invalid value for %s, expected text", name)
		case seen[name]:
			l.add("sysctl", i, "%s is given twice; remove one", name)
		}

		seen[name] = true
	}
}

func checkLinuxCapabilities(l *problems, key string, list []string) {
	for i, name := range list {
		dropsAll := name == "ALL" && key == "cap_drop"
		l.need(slices.Contains(linuxCapabilities, name) || dropsAll, key,
			"unknown capability %q, expected a name such as NET_ADMIN", name)
		l.need(i == 0 || list[i-1] < name, key, "%q is repeated or out of order, expected a sorted list", name)
	}
}

// Mounts reports whether path lies on a volume, host mount or tmpfs of the workload.
func (s *Spec) Mounts(path string) bool {
	below := func(mount string) bool { return strings.HasPrefix(path+"/", mount+"/") }
	return slices.ContainsFunc(s.Volumes, func(v Volume) bool { return below(v.MountPath) }) ||
		slices.ContainsFunc(s.HostMounts, func(m HostMount) bool { return below(m.Target) }) ||
		slices.ContainsFunc(s.Container.Tmpfs, func(t Tmpfs) bool { return below(t.Path) })
}
