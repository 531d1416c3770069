package launcher

import (
	"cmp"
	"fmt"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"colloid.net/cli/client/paths"
	"colloid.net/ipc/operator"
)

// HelperSpec describes how to run one helper.
type HelperSpec struct {
	Name string // name of the binary, its state directory and its policy file
	// Feature names the functionality that the helper provides.
	Feature string
	// User is the helper's account when the launcher is root; empty keeps root. If the account does not exist, an
	// unused UID takes its place.
	User string
	// Capabilities is the bounding set, and also the ambient set when User is set.
	Capabilities []uintptr
	// NeedsRoot skips the helper when the launcher is not root. Other helpers then run as the launcher's user.
	NeedsRoot bool
	// Device is a device file that User may be unable to open. The launcher opens it and passes it as --device-fd.
	Device string
	// OnDemand marks a helper that meshd does not command. It runs only while its policy has work
	// for it.
	OnDemand bool
	// UIDFlag is the flag that tells meshd the user of such a client.
	UIDFlag string
	// LeaveSignal, if set, replaces SIGTERM after the cell has left its cluster, so that the helper cleans up the host.
	LeaveSignal unix.Signal
	// Args returns arguments in addition to --directory and --policy. It may be nil.
	Args func(Options) []string
}

// Helpers lists every helper. Add new ones at the end: the position selects the fallback UID.
var Helpers = []HelperSpec{
	{
		Name: "runnerd", Feature: "workloads", Capabilities: runnerdCapabilities,
		Args: func(o Options) []string {
			return []string{"--operator-socket", filepath.Join(o.RunDirectory, operator.SocketName),
				"--trust-policy", filepath.Join(o.ConfigDirectory, "trust.policy"),
				"--credentials", filepath.Join(o.ConfigDirectory, "registries.credentials")}
		},
	},
	{
		Name: "bpfd", Feature: "cluster network", User: "colloid-bpfd", NeedsRoot: true, Device: "/dev/net/tun",
		LeaveSignal: unix.SIGUSR1, // helper.ReleaseSignal
		Capabilities: []uintptr{
			unix.CAP_NET_ADMIN, // the tunnel interface, its routes, nftables and conntrack
			unix.CAP_NET_RAW,   // reset the connections to instances that are gone
			unix.CAP_BPF,       // the programs that tunnel VIP traffic
		},
	},
	{
		Name: "volumed", Feature: "volumes", User: "colloid-volumed",
		Capabilities: []uintptr{
			unix.CAP_DAC_OVERRIDE, // read and remove the files of workloads
			unix.CAP_CHOWN,        // restore their owners
			unix.CAP_FOWNER,       // restore their modes, times and ACLs
		},
	},
	{
		Name: "gwd", Feature: "VIPs", User: "colloid-gwd", NeedsRoot: true,
		Capabilities: []uintptr{unix.CAP_NET_RAW}, // ARP and NDP
	},
	{
		Name: "edged", Feature: "HTTP ingress", User: "colloid-edged", OnDemand: true, UIDFlag: "--edge-uid",
		Capabilities: []uintptr{unix.CAP_NET_BIND_SERVICE}, // ports 80 and 443
		Args:         func(o Options) []string { return []string{"--socket", filepath.Join(o.RunDirectory, paths.SocketName)} },
	},
	{
		Name: "controld", Feature: "control plane member", User: "colloid-controld", OnDemand: true, UIDFlag: "--control-uid",
		Args: func(o Options) []string {
			return []string{"--socket", filepath.Join(o.RunDirectory, paths.SocketName),
				"--trust-policy", filepath.Join(o.ConfigDirectory, "trust.policy")}
		},
	},
	{
		Name: "blockd", Feature: "synchronous volumes", User: "colloid-blockd", NeedsRoot: true,
		Capabilities: []uintptr{unix.CAP_SYS_RESOURCE}, // PR_SET_IO_FLUSHER; dropped before anything else runs
	},
	{
		Name: "mountd", Feature: "mounts of synchronous volumes", NeedsRoot: true, OnDemand: true,
		LeaveSignal: unix.SIGUSR1, // helper.ReleaseSignal
		Capabilities: []uintptr{
			unix.CAP_SYS_ADMIN,    // mount FUSE and ext4, and attach loop devices
			unix.CAP_SYS_RESOURCE, // grow a mounted file system
			unix.CAP_DAC_OVERRIDE, // connect to blockd's socket
			unix.CAP_CHOWN,        // take the root of a volume away from its previous group
			unix.CAP_SETUID,       // run e2fsck without privileges
			unix.CAP_SETGID,       // the same
			unix.CAP_MKNOD,        // give e2fsck a private node of one loop device
			unix.CAP_SETFCAP,      // show the files of a container's root as the host's root in a live directory
		},
	},
	{
		Name: "notifyd", Feature: "notifications", User: "colloid-notifyd", OnDemand: true, UIDFlag: "--notify-uid",
		Args: func(o Options) []string { return []string{"--socket", filepath.Join(o.RunDirectory, paths.SocketName)} },
	},
	{
		Name: "backup", Feature: "backups", User: "colloid-backup", OnDemand: true, UIDFlag: "--backup-uid",
		Args: func(o Options) []string { return []string{"--socket", filepath.Join(o.RunDirectory, paths.SocketName)} },
	},
}

// runnerdCapabilities are the capabilities that runnerd and its children need. Writing cgroup files needs none, because
// root owns them. The image store process drops all but its own, and the fetcher has none.
var runnerdCapabilities = []uintptr{
	unix.CAP_KILL,         // stop workloads that run as other users
	unix.CAP_SETUID,       // start a workload as its user
	unix.CAP_SETGID,       // set a workload's groups
	unix.CAP_CHOWN,        // give a workload its scratch directory
	unix.CAP_DAC_OVERRIDE, // read and remove workloads' files
	unix.CAP_SYS_ADMIN,    // images: mount the root of a container, map its ids; containers: copy mounts for them
	unix.CAP_SYS_PTRACE,   // see which sockets a workload's processes hold
	unix.CAP_SYS_NICE,     // move a container to a cgroup with another cpuset
	unix.CAP_MAC_OVERRIDE, // start a container in its AppArmor profile alone
	unix.CAP_SYS_CHROOT,   // images: unpack layers in a chroot
	unix.CAP_FOWNER,       // images: set modes and times of unpacked files
	unix.CAP_FSETID,       // images: keep their set-user-id bits
	unix.CAP_SETFCAP,      // images: keep their file capabilities
	unix.CAP_MKNOD,        // images: whiteouts of overlays are device nodes 0/0
	// Container networking.
	unix.CAP_NET_ADMIN,        // bridge, addresses, nftables rules
	unix.CAP_NET_BIND_SERVICE, // published ports below 1024
}

// PolicyPath returns the helper's policy file in a configuration directory.
func (h HelperSpec) PolicyPath(directory string) string {
	return filepath.Join(directory, h.Name+".policy")
}

// Program returns the child that runs the helper's binary at path. It is confined if o.Identity is set, that is, if
// the launcher is root.
func (h HelperSpec) Program(path string, o Options) (Program, error) {
	p := Program{Name: h.Name, Path: path, Device: h.Device, LeaveSignal: h.LeaveSignal,
		Arguments:   []string{"--directory", ProgramDirectory(o.Directory, h.Name), "--policy", h.PolicyPath(o.ConfigDirectory)},
		Confinement: Confinement{Bounded: o.Identity != nil, Capabilities: h.Capabilities, NoNewPrivileges: h.User != ""},
	}
	if h.Args != nil {
		p.Arguments = append(p.Arguments, h.Args(o)...)
	}
	if h.OnDemand {
		p.Trigger = h.PolicyPath(o.ConfigDirectory)
	}

	if o.Identity == nil || h.User == "" {
		return p, nil
	}

	position := slices.IndexFunc(Helpers, func(other HelperSpec) bool { return other.Name == h.Name })
	if position < 0 {
		position = len(Helpers)
	}

	id, err := serviceIdentity(h.User, 1+position)
	if h.OnDemand {
		id.SocketGroup = cmp.Or(o.Identity.SocketGroup, o.Identity.Group)
	} else {
		p.Arguments = append(p.Arguments, "--meshd-user", fmt.Sprint(o.Identity.User))
	}

	p.Confinement.Identity = &id
	return p, err
}

// IsHelper reports whether name is in Helpers.
func IsHelper(name string) bool {
	return slices.ContainsFunc(Helpers, func(h HelperSpec) bool { return h.Name == name })
}
