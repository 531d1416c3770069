// Package requirements checks that a host's kernel can run a cell.
//
// The checks only read files. `colloid doctor` runs them on its own host, and `colloid init` on a [Sample] of a host where nothing
// is installed yet.
package requirements

import (
	"io/fs"
	"slices"
	"strings"
)

// Host returns the text of one of a host's files, without surrounding space. The path is relative to the root. Devices and
// directories have no text.
type Host func(path string) (text string, exists bool)

// Local returns the host with a root file system.
func Local(root fs.FS) Host {
	return func(path string) (string, bool) {
		info, err := fs.Stat(root, path)
		if err != nil || !info.Mode().IsRegular() {
			return "", err == nil
		}

		content, _ := fs.ReadFile(root, path) // some files are only for root
		return strings.TrimSpace(string(content)), true
	}
}

// Problem is something that a host lacks.
type Problem struct {
	IsFatal   bool // otherwise a feature is degraded
	Text, Fix string
}

func (h Host) text(path string) string {
	text, _ := h(path)
	return text
}

func (h Host) has(path string) bool {
	_, exists := h(path)
	return exists
}

// isUnprivileged reports whether the host lies in a user namespace. Only the initial one maps every user ID to itself.
func (h Host) isUnprivileged() bool {
	mapping := strings.Fields(h.text(userMapPath))
	return len(mapping) > 0 && !slices.Equal(mapping, []string{"0", "0", "4294967295"})
}

// Release returns the version of the kernel, as uname -r prints it.
func (h Host) Release() string { return h.text(releasePath) }

var modules = []struct {
	name, purpose string
	isRequired    bool
}{
	{"overlay", "images", true},
	{"veth", "container networks", true},
	{"bridge", "container networks", true},
	{"nf_tables", "container networks", true},
	{"wireguard", "a fast cluster network", false},
}

// Kernel checks the namespaces and modules that containers need.
func (h Host) Kernel() (problems []Problem) {
	if h.isUnprivileged() {
		return []Problem{{true, "the host is an unprivileged container, such as an LXC guest, and cannot mount images or volumes",
			"use a virtual machine or a physical host"}}
	}

	if limit := h.text(namespacesPath); limit == "" || limit == "0" {
		problems = append(problems, Problem{true, "user namespaces are disabled, so containers cannot start",
			"sysctl -w user.max_user_namespaces=15000, and set the same in /etc/sysctl.d"})
	}

	directory := "lib/modules/" + h.Release()
	index := h.text(directory+"/modules.builtin") + h.text(directory+"/modules.dep")
	for _, m := range modules {
		if h.has("sys/module/"+m.name) || strings.Contains(index, "/"+m.name+".ko") {
			continue
		}

		isCertain := index != "" // otherwise it may be built in
		problems = append(problems, Problem{m.isRequired && isCertain, "cannot find the module " + m.name + ", needed for " + m.purpose,
			"install the modules of kernel " + h.Release()})
	}

	return problems
}

// Cgroups checks the controllers. allowsUnlimited is set if host policy lets containers run without them.
func (h Host) Cgroups(allowsUnlimited bool) (problems []Problem) {
	controllers, isUnified := h(controllersPath)
	if !isUnified {
		const fix = "boot with systemd.unified_cgroup_hierarchy=1"
		problems = append(problems, Problem{false, "cgroup v2 is not the only hierarchy, so limits are weaker or missing", fix})
		if !strings.Contains(h.text(mountsPath), " cgroup2 ") {
			problems = append(problems, Problem{false, "without cgroup v2 the kernel cannot enforce a volume's lease, so after a pause " +
				"of this host a workload can briefly answer beside its successor", fix})
		}
		return problems
	}

	for _, name := range []string{"cpu", "memory", "pids"} {
		subject := "the " + name + " controller"
		switch {
		case slices.Contains(strings.Fields(controllers), name):
		case h.hasLegacyController(name):
			problems = append(problems, Problem{false, subject + " belongs to cgroup v1, so its limits may be weaker", "boot with cgroup_no_v1=all"})
		case allowsUnlimited:
			problems = append(problems, Problem{false, subject + " is missing, so its limits are not enforced", h.controllerFix(name)})
		default:
			problems = append(problems, Problem{true, subject + " is missing, so containers are refused", h.controllerFix(name)})
		}
	}

	return problems
}

// hasLegacyController reports whether a controller is mounted as a cgroup v1 hierarchy, where runnerd also looks for it.
func (h Host) hasLegacyController(name string) bool {
	for line := range strings.Lines(h.text(mountsPath)) {
		fields := strings.Fields(line)
		if len(fields) > 3 && fields[2] == "cgroup" && slices.Contains(strings.Split(fields[3], ","), name) {
			return true
		}
	}

	return false
}

func (h Host) controllerFix(name string) string {
	isDisabled := strings.Contains(h.text(commandLinePath), "cgroup_disable=")
	switch {
	case h.has(containerPath):
		return "this host is a container: delegate the controller to it, or use a virtual machine"
	case h.has(raspberryPiPath):
		// The firmware adds cgroup_disable, and only Raspberry Pi's kernels know the option that overrides it.
		return "append cgroup_enable=" + name + " to the line in /" + raspberryPiPath + ", and reboot"
	case isDisabled:
		return "remove cgroup_disable=" + name + " from the kernel command line, and reboot"
	}
	return "boot a kernel that has this cgroup controller"
}

// SyncVolumes checks the devices through which synchronous volumes are mounted.
func (h Host) SyncVolumes() (problems []Problem) {
	if h.isUnprivileged() {
		return nil // Kernel names the cause, and no device would help
	}

	for _, device := range []struct{ path, module string }{{fusePath, "fuse"}, {loopPath, "loop"}} {
		if h.has(device.path) {
			continue
		}

		fix := "modprobe " + device.module
		if h.has(containerPath) {
			fix = "this host is a container: pass the device to it, or use a virtual machine"
		}
		problems = append(problems, Problem{true, "/" + device.path + " is missing, so synchronous volumes cannot be mounted", fix})
	}

	return problems
}
