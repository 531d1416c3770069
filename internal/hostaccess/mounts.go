package hostaccess

import (
	"path"
	"slices"
	"strings"

	"colloid.net/internal/workload"
)

// Mount is an entry of the mount table; see proc_pid_mountinfo(5).
type Mount struct {
	ID, Parent int
	Device     string // MAJOR:MINOR, which identifies the file system
	Root       string // the directory of that file system that appears at Point
	Point      string
	Type       string
	Source     string
	Options    string // those of the file system, separated by commas
	IsIDMapped bool
}

var kernelFileSystems = strings.Fields(`binfmt_misc bpf cgroup cgroup2 configfs debugfs devpts devtmpfs efivarfs fusectl
	mqueue nfsd nsfs proc pstore rpc_pipefs securityfs selinuxfs sysfs tracefs`)

// ExposesKernel reports whether the mount shows the host's processes, devices or settings, as /proc does in a chroot.
func (m Mount) ExposesKernel() bool { return slices.Contains(kernelFileSystems, m.Type) }

// layers returns the directories whose files an overlay shows. The layers of the root file system lie outside the table.
func (m Mount) layers() (directories []string) {
	if m.Type != "overlay" || m.Point == "/" {
		return nil
	}

	for option := range strings.SplitSeq(m.Options, ",") {
		name, value, _ := strings.Cut(option, "=")
		if name == "lowerdir" || name == "lowerdir+" || name == "upperdir" {
			directories = append(directories, strings.Split(value, ":")...)
		}
	}
	return slices.DeleteFunc(directories, func(directory string) bool { return !path.IsAbs(directory) })
}

// Mounts is a mount table. A directory has a name for each mount that shows it, so a rule about names must look at all of them.
//
// The methods take clean absolute paths without links, which need not exist.
type Mounts []Mount

// Of returns the mount in which a path lies, or the zero value.
func (t Mounts) Of(name string) Mount {
	above := slices.DeleteFunc(slices.Clone(t), func(m Mount) bool { return !workload.IsWithin(name, m.Point) })
	slices.SortStableFunc(above, func(a, b Mount) int { return len(a.Point) - len(b.Point) })
	if len(above) == 0 {
		return Mount{}
	}

	// Descend as the kernel does. The longest mount point would be wrong if a later mount on a parent directory hides it.
	current := above[0]
	for range above {
		if next := slices.IndexFunc(above, func(m Mount) bool { return m.Parent == current.ID && m.ID != current.ID }); next >= 0 {
			current = above[next]
		}
	}
	return current
}

// Below returns the mounts that are visible below a path, parents first.
func (t Mounts) Below(name string) (below Mounts) {
	for _, m := range t {
		if m.Point != name && workload.IsWithin(m.Point, name) && t.Of(m.Point) == m {
			below = append(below, m)
		}
	}

	slices.SortFunc(below, func(a, b Mount) int { return strings.Compare(a.Point, b.Point) })
	return below
}

// parts returns the mounts that have the files at and below a path. The root of each is the directory that the path includes.
func (t Mounts) parts(name string) Mounts {
	top := t.Of(name)
	top.Root = rebase(name, top.Point, top.Root)
	return append(t.Below(name), top)
}

// namesInLayers returns the names of the files that overlays show at or below a path. An overlay has a device of its own, so
// names does not find them.
func (t Mounts) namesInLayers(name string) (names []string) {
	for _, part := range t.parts(name) {
		for _, layer := range part.layers() {
			names = append(names, t.names(path.Join(layer, part.Root))...)
		}
	}
	return names
}

// names returns a path, and every other path at which some of the files at or below it appear.
func (t Mounts) names(name string) []string {
	names := []string{name}
	for _, part := range t.parts(name) {
		for _, other := range t {
			switch {
			case other.Device != part.Device || other.ID == part.ID:
			case workload.IsWithin(part.Root, other.Root):
				names = append(names, rebase(part.Root, other.Root, other.Point))
			case workload.IsWithin(other.Root, part.Root):
				names = append(names, other.Point)
			}
		}
	}
	return names
}

// rebase replaces the directory from at the beginning of a path.
func rebase(name, from, to string) string { return path.Join(to, strings.TrimPrefix(name, from)) }
