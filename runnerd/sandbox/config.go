package sandbox

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"colloid.net/ipc/fence"
	"colloid.net/runnerd/record"
)

// Bounds.
const (
	MountsMax   = 512
	FilesMax    = 2048 + 64
	FileSizeMax = 12<<20 + 64<<10 // total for all files
	IDCount     = fence.IDCount   // UIDs and GIDs per instance
)

// Config describes the sandbox of one instance.
type Config struct {
	// Rootfs is a mounted directory of the host, owned by the instance's ids; "" means an empty tmpfs.
	Rootfs       string
	ReadOnlyRoot bool
	// UIDBase and GIDBase are the host IDs of the container's root. Count consecutive IDs are mapped.
	UIDBase, GIDBase, Count uint32
	// User is "user" or "user:group", by name or number. If it is empty, UID and GID are used.
	User             string
	UID, GID         uint32
	Groups           []string // supplementary groups besides the user's own, by name or number
	DomainName       string
	Hostname         string
	WorkingDirectory string
	// NetworkNamespace is the path of the network namespace to join. If it is empty, a new one with only loopback is
	// created.
	NetworkNamespace string
	Mounts           []Mount
	Files            []File
	Contents         *os.File // of the Files of a parsed Config; see PackContents
	Devices          []Device
	// Capabilities is the bounding set, by name without "CAP_". Nil means DefaultCapabilities.
	Capabilities []string
	// Limits override the defaults of 65536 open files and no core dumps.
	Limits  []Limit
	ShmMiB  uint32   // size of /dev/shm; 0 means 64
	Sysctls []string // NAME=VALUE, of the network or IPC namespace
	// Monitor keeps a process outside the program's PID namespace that serves Exec requests.
	Monitor bool
	// Init runs the program under a minimal init instead of as PID 1.
	Init       bool
	StopSignal int // sent by the monitor in place of SIGTERM; 0 means SIGTERM
}

// Mount is a bind mount or tmpfs in the sandbox.
type Mount struct {
	Source, Target  string
	ReadOnly, Tmpfs bool
	SizeMiB         uint32 // tmpfs size; 0 means half of the host's memory
	Mode            uint32 // tmpfs mode; 0 means 1777
	UID, GID        uint16 // owner of a tmpfs
	NoExec          bool   // for a tmpfs
	Owners          Owners
	NoLinks         bool // a lesser user controls Source, which must have no link on its path
	Nested          bool // the host has mounted Source below that of another Mount; it is skipped if it cannot be reached
	// Identity is the [safepath.Identity] that Source had when it was checked, or "". It applies with NoLinks.
	Identity string
}

// Owners selects how the file owners of a mount appear inside.
type Owners uint32

// Nobody is the host's user and group that a container's root acts as with OwnersSquashed.
const Nobody = 65534

// Values of Owners.
const (
	OwnersShifted  Owners = iota // the files already belong to the instance's ID range
	OwnersSquashed               // as on the host, except that root inside is the host's nobody
	OwnersHost                   // as on the host, including root
	OwnersVolume                 // the files belong to the range that begins at fence.FirstVolumeID
)

// Limit is a resource limit; see setrlimit(2).
type Limit struct {
	Name       string // in lower case, without RLIMIT_
	Resource   int
	Soft, Hard uint64
}

// File is an in-memory file mounted over the image. If its parent is an earlier File, it is a part of that directory
// instead of a mount of its own.
type File struct {
	Path     string
	Mode     uint32 // permission bits, and S_IFDIR or S_IFLNK unless it is a regular file
	Content  []byte
	ReadOnly bool
	// Owned makes the container's user own the file, instead of the container's root.
	Owned bool
	Owner string // with Owned, overrides the owner; same format as Config.User

	size int // of the content of a parsed File, which is in Config.Contents
}

func (f *File) contentSize() int { return max(len(f.Content), f.size) }

// Record encodes c for the pipe to the shim, without the contents of its files.
func (c *Config) Record() record.Record {
	r := record.Record{}
	r.Set("rootfs", c.Rootfs)
	r.Set("read_only", strconv.FormatBool(c.ReadOnlyRoot))
	r.SetUint("uid_base", uint64(c.UIDBase))
	r.SetUint("gid_base", uint64(c.GIDBase))
	r.SetUint("count", uint64(c.Count))
	r.Set("user", c.User)
	r.SetUint("uid", uint64(c.UID))
	r.SetUint("gid", uint64(c.GID))
	r["group"] = c.Groups

	r.Set("domain", c.DomainName)
	r.Set("hostname", c.Hostname)
	r.Set("directory", c.WorkingDirectory)
	r.Set("network", c.NetworkNamespace)
	for _, m := range c.Mounts {
		for _, value := range []string{m.Source, m.Target, strconv.FormatBool(m.ReadOnly),
			strconv.FormatBool(m.Tmpfs), strconv.FormatUint(uint64(m.SizeMiB), 10), fmt.Sprint(m.Mode),
			fmt.Sprint(m.Owners), fmt.Sprint(m.UID), fmt.Sprint(m.GID), strconv.FormatBool(m.NoExec), m.Identity} {
			r.Add("mount", value)
		}
		if m.NoLinks {
			r.Add("no_links", m.Source)
		}
		if m.Nested {
			r.Add("nested", m.Target)
		}
	}

	for _, f := range c.Files {
		for _, value := range []string{f.Path, strconv.FormatUint(uint64(f.Mode), 10), strconv.Itoa(f.contentSize()),
			strconv.FormatBool(f.ReadOnly), strconv.FormatBool(f.Owned), f.Owner} {
			r.Add("file", value)
		}
	}

	for _, d := range c.Devices {
		r.Add("device", fmt.Sprintf("%t %d %t %q", d.Block, d.Number, d.ReadOnly, d.Target))
	}

	r["capability"] = c.capabilities()
	for _, l := range c.Limits {
		r.Add("limit", fmt.Sprintf("%s %d %d %d", l.Name, l.Resource, l.Soft, l.Hard))
	}

	r.SetUint("shm", uint64(c.ShmMiB))
	r["sysctl"] = c.Sysctls
	r.Set("monitor", strconv.FormatBool(c.Monitor))
	r.Set("init", strconv.FormatBool(c.Init))
	r.SetInt("stop", int64(c.StopSignal))
	return r
}

// ParseRecord decodes and validates a Config.
func ParseRecord(r record.Record) (*Config, error) {
	c := &Config{
		Rootfs: r.Get("rootfs"), ReadOnlyRoot: r.Get("read_only") == "true",
		UIDBase: uint32(r.Uint("uid_base")), GIDBase: uint32(r.Uint("gid_base")), Count: uint32(r.Uint("count")),
		User: r.Get("user"), UID: uint32(r.Uint("uid")), GID: uint32(r.Uint("gid")), Hostname: r.Get("hostname"),
		WorkingDirectory: r.Get("directory"), NetworkNamespace: r.Get("network"),
		Capabilities: append([]string{}, r["capability"]...), ShmMiB: uint32(r.Uint("shm")),
		Sysctls: r["sysctl"], Monitor: r.Get("monitor") == "true",
		Init: r.Get("init") == "true", StopSignal: int(r.Int("stop")),
		Groups: r["group"], DomainName: r.Get("domain"),
	}

	for _, text := range r["limit"] {
		var l Limit
		if _, err := fmt.Sscan(text, &l.Name, &l.Resource, &l.Soft, &l.Hard); err != nil {
			return nil, fmt.Errorf("sandbox: invalid limit %q", text)
		}
		c.Limits = append(c.Limits, l)
	}

	for _, text := range r["device"] {
		var d Device
		if _, err := fmt.Sscanf(text, "%t %d %t %q", &d.Block, &d.Number, &d.ReadOnly, &d.Target); err != nil {
			return nil, fmt.Errorf("sandbox: invalid device %q", text)
		}
		c.Devices = append(c.Devices, d)
	}

	mounts, files := r["mount"], r["file"]
	if len(mounts)%11 != 0 || len(files)%6 != 0 {
		return nil, errors.New("sandbox: the configuration has an incomplete mount or file")
	}

	for ; len(mounts) > 0; mounts = mounts[11:] {
		size, _ := strconv.ParseUint(mounts[4], 10, 32)
		mode, _ := strconv.ParseUint(mounts[5], 10, 12)
		owners, _ := strconv.ParseUint(mounts[6], 10, 2)
		uid, _ := strconv.ParseUint(mounts[7], 10, 16)
		gid, _ := strconv.ParseUint(mounts[8], 10, 16)
		c.Mounts = append(c.Mounts, Mount{Source: mounts[0], Target: mounts[1], ReadOnly: mounts[2] == "true",
			Tmpfs: mounts[3] == "true", SizeMiB: uint32(size), Mode: uint32(mode), Owners: Owners(owners),
			UID: uint16(uid), GID: uint16(gid), NoExec: mounts[9] == "true", NoLinks: slices.Contains(r["no_links"], mounts[0]),
			Nested: slices.Contains(r["nested"], mounts[1]), Identity: mounts[10]})
	}

	for ; len(files) > 0; files = files[6:] {
		mode, _ := strconv.ParseUint(files[1], 10, 32)
		size, err := strconv.ParseUint(files[2], 10, 31)
		if err != nil {
			return nil, fmt.Errorf("read the size of file %.100q: %w", files[0], err)
		}
		c.Files = append(c.Files, File{Path: files[0], Mode: uint32(mode), size: int(size),
			ReadOnly: files[3] == "true", Owned: files[4] == "true", Owner: files[5]})
	}

	return c, c.Validate()
}

// idLowest is the lowest host ID for instances. Lower IDs are reserved for host accounts.
const idLowest = 65536

// Validate rejects settings that would endanger the host.
func (c *Config) Validate() error {
	for _, base := range []uint32{c.UIDBase, c.GIDBase} {
		if base < idLowest || uint64(base)+uint64(c.Count) > 1<<31 {
			return fmt.Errorf("sandbox: ids %d to %d overlap the host's user IDs", base, uint64(base)+uint64(c.Count))
		}
	}

	validCount := c.Count > 0 && c.Count <= IDCount
	if !validCount || c.UID >= c.Count || c.GID >= c.Count {
		return fmt.Errorf("sandbox: user %d or group %d is outside the %d mapped ids", c.UID, c.GID, c.Count)
	}
	if len(c.Mounts) > MountsMax || len(c.Files) > FilesMax {
		return fmt.Errorf("sandbox: %d mounts and %d files, expected at most %d and %d",
			len(c.Mounts), len(c.Files), MountsMax, FilesMax)
	}

	for _, m := range c.Mounts {
		if err := checkTarget(m.Target); err != nil {
			return err
		}
		if m.Tmpfs == (m.Source != "") {
			return fmt.Errorf("sandbox: mount at %q needs a source or tmpfs, not both", m.Target)
		}
	}

	if len(c.Devices) > DevicesMax {
		return fmt.Errorf("sandbox: %d device nodes, expected at most %d", len(c.Devices), DevicesMax)
	}

	for _, d := range c.Devices {
		if err := checkTarget(d.Target); err != nil {
			return err
		}
	}

	total := 0
	for _, f := range c.Files {
		if err := checkTarget(f.Path); err != nil {
			return err
		}
		total += f.contentSize()
	}

	if total > FileSizeMax {
		return fmt.Errorf("sandbox: files have %d bytes, expected at most %d", total, FileSizeMax)
	}
	if c.StopSignal < 0 || c.StopSignal > 64 {
		return fmt.Errorf("sandbox: stop signal %d does not exist", c.StopSignal)
	}

	_, err := capabilityNumbers(c.capabilities())
	return err
}

// checkTarget rejects mount targets that would cover the sandbox's protective mounts.
func checkTarget(target string) error {
	clean := path.IsAbs(target) && path.Clean(target) == target
	if !clean || target == "/" || strings.ContainsRune(target, 0) {
		return fmt.Errorf("sandbox: %q must be a clean absolute path other than /", target)
	}

	for _, kept := range []string{"/proc", "/sys"} {
		if target == kept || strings.HasPrefix(target, kept+"/") {
			return fmt.Errorf("sandbox: nothing may be mounted at %s", target)
		}
	}

	return nil
}

func (m *Mount) tmpfsOptions() []string {
	options := []string{fmt.Sprintf("mode=%o", cmp.Or(m.Mode, 0o1777))}
	if m.SizeMiB != 0 {
		options = append(options, fmt.Sprintf("size=%dm", m.SizeMiB))
	}
	if m.UID != 0 || m.GID != 0 {
		options = append(options, fmt.Sprint("uid=", m.UID), fmt.Sprint("gid=", m.GID))
	}
	return options
}

func (c *Config) shmSize() string { return fmt.Sprintf("size=%dm", cmp.Or(c.ShmMiB, 64)) }

// limits returns the configured limits plus the defaults that they do not override.
func (c *Config) limits() []Limit {
	files := unix.Rlimit{Max: rlimitFiles}
	_ = unix.Getrlimit(unix.RLIMIT_NOFILE, &files)
	n := min(files.Max, rlimitFiles)
	defaults := []Limit{{"nofile", unix.RLIMIT_NOFILE, n, n}, {"core", unix.RLIMIT_CORE, 0, 0}}
	return append(slices.DeleteFunc(defaults, func(d Limit) bool {
		return slices.ContainsFunc(c.Limits, func(l Limit) bool { return l.Resource == d.Resource })
	}), c.Limits...)
}

// owner resolves the owner of f in the image.
func (f *File) owner(c Config, open openFile) (Identity, error) {
	if !f.Owned {
		return Identity{}, nil
	}
	c.User = cmp.Or(f.Owner, c.User)
	c.Groups = nil
	return resolveUser(&c, open)
}
