// Package hostaccess derives from a workload the statements that it needs in runnerd's host policy.
//
// Operators copy those statements from a message, and the workload may be untrusted. So each statement grants as
// little as possible, and a dangerous statement is never suggested.
package hostaccess

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"colloid.net/internal/workload"
	"colloid.net/internal/workload/syntax"
)

// Keyword is the first word of a statement.
type Keyword string

// The keywords that a container can need.
const (
	Capability  Keyword = "capability"
	Device      Keyword = "device"
	HostNetwork Keyword = "host_network"
	Path        Keyword = "path"
	PortMin     Keyword = "port_min"
	Share       Keyword = "share"
	Sysctl      Keyword = "sysctl"
)

// Need is something outside the sandbox that host policy must allow.
type Need struct {
	Keyword  Keyword
	Name     string // a path or a name; empty for PortMin
	Port     uint16 // for PortMin
	Project  string // for Path
	ReadOnly bool   // for Path and Device
}

// Needs returns the needs of a container, including those that the default policy meets.
func Needs(spec *workload.Spec) (needs []Need) {
	if spec.Runtime != workload.RuntimeOCI {
		return nil
	}

	for _, port := range spec.Ports {
		if port.Host != 0 {
			needs = append(needs, Need{Keyword: PortMin, Port: port.Host})
		}
	}
	if spec.NetworkMode == workload.NetworkHost {
		needs = append(needs, Need{Keyword: HostNetwork, Name: spec.HostNetwork})
	}

	for _, m := range spec.DataMounts() {
		if m.Share != "" {
			needs = append(needs, Need{Keyword: Share, Name: m.Share})
		}
		needs = append(needs, Need{Keyword: Path, Name: m.Path, Project: spec.OriginalProject(), ReadOnly: m.ReadOnly})
	}

	for _, d := range spec.Container.Devices {
		needs = append(needs, Need{Keyword: Device, Name: d.Path, ReadOnly: d.ReadOnly})
	}
	for _, name := range spec.Container.CapAdd {
		needs = append(needs, Need{Keyword: Capability, Name: name})
	}
	for _, setting := range spec.Container.Sysctls {
		name, _, _ := strings.Cut(setting, "=")
		needs = append(needs, Need{Keyword: Sysctl, Name: name})
	}

	return needs
}

// Covers reports whether the statement for n also meets another need.
func (n Need) Covers(other Need) bool {
	isWeaker := n.ReadOnly && !other.ReadOnly
	if n.Keyword != other.Keyword || n.Project != other.Project || isWeaker {
		return false
	}

	if n.Keyword == Path {
		return workload.IsWithin(other.Name, n.Name)
	}
	return n.Name == other.Name && n.Port <= other.Port
}

// Statement returns the line of host policy that meets the need.
func (n Need) Statement() string {
	if n.Keyword == PortMin {
		return fmt.Sprint(PortMin, " ", n.Port)
	}

	text := string(n.Keyword) + " " + syntax.Quote(n.Name)
	if n.Project != "" {
		text += " project=" + n.Project
	}
	if n.ReadOnly {
		text += " read_only"
	}
	return text
}

// harmlessDevices are the beginnings of the names of graphics, sound and serial devices and the like. Disks have too many
// names to list.
var harmlessDevices = strings.Fields(`dri/ kfd/ nvidia accel/ apex_ hailo video v4l/ dvb/ snd/ ttyUSB ttyACM ttyAMA serial/
	fuse/ net/tun/`)

// Danger returns the reason why the statement must not be suggested, or "".
func (n Need) Danger() string {
	switch n.Keyword {
	case Path:
		return PathDanger(n.Name)
	case Device:
		matches := func(prefix string) bool { return strings.HasPrefix(n.Name+"/", "/dev/"+prefix) }
		if !slices.ContainsFunc(harmlessDevices, matches) {
			return n.Name + " may give access to the host's disks, memory or console"
		}
	}
	return ""
}

var (
	// homePattern matches the directories of homes, a whole home, and the programs in a home.
	homePattern = regexp.MustCompile(`^((/var|/export)?/(home|Users)(/[^/]+)?|/root)(/s?bin(/.*)?)?$`)
	// variablePattern matches the parts of /var that belong to users and not to the system's own programs.
	variablePattern = regexp.MustCompile(`^/var/(www|home|mnt|srv|data)(/|$)`)
)

// IsHome reports whether a path is a directory of homes, a whole home, or has the programs of one, as far as its name tells.
func IsHome(path string) bool { return homePattern.MatchString(path) }

// PathDanger returns the reason why an untrusted container should not get a path of a host, or "".
func PathDanger(path string) string {
	isInVar := workload.IsWithin(path, "/var") && !variablePattern.MatchString(path)
	switch {
	case IsHome(path):
		return path + " may contain the keys or programs of the host's users"
	case strings.Contains(path, "/."):
		return path + " is a hidden path, where programs keep their keys and settings"
	case workload.IsSystemPath(path) || isInVar || path == "/opt" || path == "/tmp":
		return path + " may contain files of the host's own programs"
	}
	return ""
}

// Describe says what a statement of runnerd's policy grants. It returns "" for the keywords of no Need.
func Describe(words []string) string {
	if len(words) < 2 {
		return ""
	}

	name, options := syntax.Quote(words[1]), words[2:]
	access := "read and change"
	if slices.Contains(options, "read_only") {
		access = "read"
	}

	switch Keyword(words[0]) {
	case Capability:
		return "every container may ask for " + strings.Join(words[1:], ", ") + " inside its user namespace"
	case Device:
		return "every container may ask for the device " + name
	case HostNetwork:
		return name + " may use the host's network, and reach its loopback services, cloud metadata and all its containers"
	case PortMin:
		return "every workload may publish the host's free ports from " + name + " up"
	case Share:
		return "containers that use " + name + " may move to this host while that share is mounted"
	case Sysctl:
		return "every container may set the kernel parameter " + name + ", which may affect the host"
	case Path:
		return describePath(name, access, options)
	}
	return ""
}

func describePath(path, access string, options []string) string {
	var projects []string
	for _, option := range options {
		if names, found := strings.CutPrefix(option, "project="); found {
			projects = append(projects, names)
		}
	}

	users := "as any user but root"
	if slices.Contains(options, "root") {
		users = "even as the host's root"
	}
	return fmt.Sprintf("project %s may %s everything in %s, %s", strings.Join(projects, ","), access, path, users)
}
