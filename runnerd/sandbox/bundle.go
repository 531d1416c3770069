package sandbox

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"colloid.net/runnerd/sandbox/seccomp"
)

// Bundle converts c to an OCI config.json for an external runtime, and returns a process template for exec. rootfs is
// the root's path as the runtime sees it, and c.Files are written to the directory files. That directory and the result
// contain secrets and must not be stored on disk.
func Bundle(c *Config, program Program, rootfs, files string) (config, process []byte, err error) {
	if err := c.Validate(); err != nil {
		return nil, nil, err
	}

	root, err := unix.Open(c.Rootfs, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, nil, fmt.Errorf("open %s: %w", c.Rootfs, err)
	}
	defer unix.Close(root)

	identity, err := resolveUser(c, openIn(root))
	if err != nil {
		return nil, nil, err
	}

	stored, err := bundleFiles(c, openIn(root), files)
	if err != nil {
		return nil, nil, err
	}

	mounts := append(bundleMounts(c), stored...)
	slices.SortStableFunc(mounts, func(a, b bundleMount) int { return parentsFirst(a.Destination, b.Destination) })

	first := bundleProcess(c, identity)
	process, err = json.Marshal(first)
	if err != nil {
		return nil, nil, err
	}

	first["args"], first["env"] = program.Arguments, withHome(program.Environment, identity.Home)
	config, err = json.Marshal(map[string]any{
		"ociVersion": "1.0.2",
		"hostname":   c.Hostname,
		"domainname": c.DomainName,
		"root":       map[string]any{"path": rootfs, "readonly": c.ReadOnlyRoot},
		"mounts":     mounts,
		"process":    first,
		"linux": map[string]any{
			"uidMappings":   []map[string]any{{"containerID": 0, "hostID": c.UIDBase, "size": c.Count}},
			"gidMappings":   []map[string]any{{"containerID": 0, "hostID": c.GIDBase, "size": c.Count}},
			"namespaces":    bundleNamespaces(c),
			"maskedPaths":   masked,
			"readonlyPaths": readOnly,
			"seccomp":       bundleSeccomp(),
		},
	})

	return config, process, err
}

// bundleFiles writes c.Files into a directory, and returns their mounts.
func bundleFiles(c *Config, open openFile, directory string) (mounts []bundleMount, err error) {
	handle, err := os.Open(directory)
	if err != nil {
		return nil, err
	}
	defer handle.Close()

	store := fileStore{directory: int(handle.Fd()), open: open, uidBase: c.UIDBase, gidBase: c.GIDBase}
	files, err := store.write(c)
	if err != nil {
		return nil, err
	}

	for _, f := range files {
		options := []string{"bind", "nosuid", "nodev"}
		if f.readOnly {
			options = append(options, "ro")
		}
		mounts = append(mounts, bundleMount{f.target, "bind", filepath.Join(directory, f.name), options})
	}

	return mounts, nil
}

// bundleProcess returns an OCI process without arguments or environment.
func bundleProcess(c *Config, identity Identity) map[string]any {
	var capabilities []string
	for _, name := range c.capabilities() {
		capabilities = append(capabilities, "CAP_"+name)
	}

	var limits []map[string]any
	for _, l := range c.limits() {
		limits = append(limits, map[string]any{"type": "RLIMIT_" + strings.ToUpper(l.Name), "hard": l.Hard, "soft": l.Soft})
	}

	return map[string]any{
		"cwd":             workingDirectory(c),
		"user":            map[string]any{"uid": identity.UID, "gid": identity.GID, "additionalGids": identity.Groups},
		"capabilities":    map[string]any{"bounding": capabilities, "permitted": capabilities, "effective": capabilities},
		"noNewPrivileges": true,
		"rlimits":         limits,
	}
}

// openIn returns a function that opens files under root, with symlinks confined to it.
func openIn(root int) openFile {
	return func(name string) (*os.File, error) {
		how := unix.OpenHow{Flags: unix.O_RDONLY | unix.O_CLOEXEC | unix.O_NONBLOCK | unix.O_NOCTTY,
			Resolve: unix.RESOLVE_IN_ROOT | unix.RESOLVE_NO_MAGICLINKS}
		fd, err := unix.Openat2(root, name[1:], &how)
		if err != nil {
			return nil, err
		}
		return os.NewFile(uintptr(fd), name), nil
	}
}

type bundleMount struct {
	Destination string   `json:"destination"`
	Type        string   `json:"type"`
	Source      string   `json:"source"`
	Options     []string `json:"options"`
}

func bundleMounts(c *Config) []bundleMount {
	data := []string{"nosuid", "noexec", "nodev"}
	with := func(more ...string) []string { return append(append([]string{}, data...), more...) }
	list := []bundleMount{
		{"/proc", "proc", "proc", data},
		{"/dev", "tmpfs", "tmpfs", []string{"nosuid", "noexec", "mode=755", "size=64k"}},
		{"/dev/pts", "devpts", "devpts", []string{"nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620"}},
		{"/dev/shm", "tmpfs", "shm", with("mode=1777", c.shmSize())},
		{"/dev/mqueue", "mqueue", "mqueue", data},
		{"/sys", "tmpfs", "tmpfs", with("ro", "mode=755", "size=4k")},
	}

	for _, m := range c.Mounts {
		if m.Tmpfs {
			options := append(m.tmpfsOptions(), "nosuid", "nodev")
			if m.NoExec {
				options = append(options, "noexec")
			}
			list = append(list, bundleMount{m.Target, "tmpfs", "tmpfs", options})
			continue
		}

		options := []string{"bind", "nosuid", "nodev"}
		if m.ReadOnly {
			options = append(options, "ro")
		}

		list = append(list, bundleMount{m.Target, "bind", m.Source, options})
	}

	return list
}

func bundleNamespaces(c *Config) []map[string]string {
	var list []map[string]string
	for _, kind := range []string{"user", "pid", "mount", "uts", "ipc", "cgroup"} {
		list = append(list, map[string]string{"type": kind})
	}

	network := map[string]string{"type": "network"}
	if c.NetworkNamespace != "" {
		network["path"] = c.NetworkNamespace
	}

	return append(list, network)
}

// bundleSeccomp returns the filter of package seccomp in the runtime specification's form.
func bundleSeccomp() map[string]any {
	allow := func(name string, value, valueTwo uint64, op string) map[string]any {
		return map[string]any{"names": []string{name}, "action": "SCMP_ACT_ALLOW", "args": []map[string]any{
			{"index": 0, "value": value, "valueTwo": valueTwo, "op": op}}}
	}

	calls := []map[string]any{
		{"names": seccomp.Allowed, "action": "SCMP_ACT_ALLOW"},
		{"names": seccomp.Unavailable, "action": "SCMP_ACT_ERRNO", "errnoRet": uint(unix.ENOSYS)},
		allow("clone", seccomp.NamespaceFlags, 0, "SCMP_CMP_MASKED_EQ"),
	}

	for _, family := range seccomp.SocketFamilies {
		calls = append(calls, allow("socket", family, 0, "SCMP_CMP_EQ"))
	}

	for _, persona := range seccomp.Personalities {
		calls = append(calls, allow("personality", persona, 0, "SCMP_CMP_EQ"))
	}

	architecture := "SCMP_ARCH_X86_64"
	if runtime.GOARCH == "arm64" {
		architecture = "SCMP_ARCH_AARCH64"
	}

	return map[string]any{"defaultAction": "SCMP_ACT_ERRNO", "architectures": []string{architecture}, "syscalls": calls}
}
