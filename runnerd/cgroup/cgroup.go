// Package cgroup puts each instance in its own cgroup, under runnerd's:
//
//	<own group>/daemon                               runnerd itself, if controllers are delegated
//	<own group>/colloid/<key hash>-<slot>-<nonce>    one instance
//
// It prefers cgroup v2. On hybrid hosts, controllers missing from v2 use a v1 group of the same name. Missing lists the
// controllers that neither has. If no hierarchy is writable, the Manager is nil and instances run without cgroups.
package cgroup

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/moby/sys/mountinfo"
)

// Limits are the resource limits of an instance. Zero means unlimited, except that zero PIDs means PIDsDefault.
type Limits struct {
	CPUMillicores uint32
	MemoryMiB     uint32
	PIDs          uint32
	// WeightPercent is the relative share of CPU and I/O under contention. Zero means 100.
	WeightPercent uint32
}

// PIDsDefault is the default process limit of an instance.
const PIDsDefault = 4096

const (
	periodMicroseconds = 100_000
	quotaMinimum       = 1_000 // the kernel refuses less
	ioWeight           = 100   // all instances share a disk evenly
	cpuWeight          = 100   // the kernel's own default
	cpuShares          = 1024  // the cgroup v1 default
	// memory.high is 1/highFraction below the limit, so the kernel reclaims page cache before it kills. The margin is
	// small because it also throttles anonymous memory.
	highFraction  = 64
	instancesName = "colloid"
	daemonName    = "daemon"
	removeTries   = 100
)

var controllersWanted = []string{"cpu", "memory", "pids"}

// Manager creates and removes cgroups. It is safe for concurrent use.
type Manager struct {
	parent      string // parent of the instance cgroups; "" without cgroup v2
	controllers []string
	legacy      []legacy                // v1 hierarchies for controllers that v2 lacks
	mkdir       func(path string) error // replaced in tests
	rmdir       func(path string) error
	total       atomic.Pointer[Total] // nil until SetTotal
}

// Mount returns the cgroup v2 mount point and this process's cgroup.
func Mount() (root, own string, err error) {
	mounts, err := mountinfo.GetMounts(nil)
	if err != nil {
		return "", "", err
	}

	groups, err := os.ReadFile("/proc/self/cgroup")
	if err != nil {
		return "", "", err
	}

	return find(mounts, string(groups))
}

var errAbsent = errors.New("cgroup v2 is not mounted")

func find(mounts []*mountinfo.Info, groups string) (root, own string, err error) {
	index := slices.IndexFunc(mounts, func(m *mountinfo.Info) bool { return m.FSType == "cgroup2" })
	if index < 0 {
		return "", "", errAbsent
	}

	for line := range strings.SplitSeq(groups, "\n") {
		if path, found := strings.CutPrefix(line, "0::"); found && filepath.IsAbs(path) {
			return mounts[index].Mountpoint, filepath.Clean(path), nil
		}
	}

	return "", "", errAbsent
}

// Open prepares the hierarchy. If cgroups are unavailable, it returns a nil Manager and the reason.
func Open(root, own string, pid int) (*Manager, error) {
	return open(root, own, pid, mkdir, os.Remove)
}

func mkdir(path string) error { return os.Mkdir(path, 0o755) }

func open(root, own string, pid int, mkdir, rmdir func(string) error) (*Manager, error) {
	if filepath.Base(own) == daemonName { // restarted from inside its own leaf cgroup
		own = filepath.Dir(own)
	}

	base := filepath.Join(root, own)
	m := &Manager{parent: filepath.Join(base, instancesName), mkdir: mkdir, rmdir: rmdir}
	if err := m.ensure(m.parent); err != nil {
		return nil, fmt.Errorf("cgroup: create %s: %w", m.parent, err)
	}

	// The directory may exist but belong to another user.
	probe := filepath.Join(m.parent, fmt.Sprintf("probe-%d", pid))
	if err := m.ensureBelow(probe); err != nil {
		return nil, fmt.Errorf("cgroup: create %s: %w", probe, err)
	}

	_ = m.rmdir(probe)
	m.delegate(base, own, pid)
	return m, nil
}

func (m *Manager) ensure(path string) error {
	if err := m.mkdir(path); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return nil
}

// ensureBelow creates a cgroup, recreating its parent if another runnerd that shares it removes it concurrently.
func (m *Manager) ensureBelow(path string) (err error) {
	for range removeTries {
		err = m.ensure(path)
		if !errors.Is(err, fs.ErrNotExist) {
			return err
		}

		parent := filepath.Dir(path)
		if err := m.ensure(parent); err != nil {
			return err
		}

		if parent == m.parent {
			for _, name := range m.controllers {
				_ = write(filepath.Join(parent, "cgroup.subtree_control"), "+"+name) // a missing controller is reported when limits are set
			}
		}
	}

	return err
}

// Close removes the parent cgroups if they contain no instances.
func (m *Manager) Close() {
	if m == nil {
		return
	}
	for _, parent := range m.parents() {
		_ = m.rmdir(parent) // fails if not empty
	}
}

// delegate enables the available controllers for base/colloid/*. A non-root cgroup with processes cannot delegate
// controllers, so runnerd first moves to a leaf.
func (m *Manager) delegate(base, own string, pid int) {
	available := words(filepath.Join(base, "cgroup.controllers"))
	var wanted []string
	for _, name := range append(slices.Clone(controllersWanted), "io") {
		if slices.Contains(available, name) {
			wanted = append(wanted, name)
		}
	}

	if len(wanted) == 0 {
		return
	}

	if own != "/" {
		leaf := filepath.Join(base, daemonName)
		if m.ensure(leaf) != nil || write(filepath.Join(leaf, "cgroup.procs"), strconv.Itoa(pid)) != nil {
			return
		}
	}

	for _, name := range wanted {
		if write(filepath.Join(base, "cgroup.subtree_control"), "+"+name) == nil &&
			write(filepath.Join(m.parent, "cgroup.subtree_control"), "+"+name) == nil {
			m.controllers = append(m.controllers, name)
		}
	}
}

func words(path string) []string {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil
	}
	return strings.Fields(string(text))
}

// write writes to a cgroup control file without creating it.
func write(path, value string) error {
	file, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}

	_, err = file.WriteString(value)
	if closeErr := file.Close(); err == nil {
		err = closeErr
	}

	return err
}

// Enforced reports whether the CPU, memory and PID limits can all be enforced.
func (m *Manager) Enforced() bool { return m != nil && len(m.Missing()) == 0 }

// Missing names the controllers that are not available.
func (m *Manager) Missing() []string {
	var missing []string
	for _, name := range controllersWanted {
		available := m != nil && (slices.Contains(m.controllers, name) || m.hasLegacy(name))
		if !available {
			missing = append(missing, name)
		}
	}
	return missing
}

// Weaker lists the cgroup v2 features that this host lacks, as notes for colloid status.
func (m *Manager) Weaker() []string {
	if m == nil {
		return nil
	}

	var list []string
	for _, l := range m.legacy {
		if l.controller != "memory" {
			continue
		}
		list = append(list, "cgroup v1 OOM-kills single processes, not whole instances")
		if _, err := os.Stat(filepath.Join(l.parent, legacySwapFile)); err != nil {
			list = append(list, "swap is not limited: cgroup v1 has no swap accounting on this kernel")
		}
	}

	if !slices.Contains(m.controllers, "io") {
		list = append(list, "disk I/O is not shared fairly: the cgroup v2 controller io is unavailable")
	}

	return list
}

func (m *Manager) hasLegacy(name string) bool {
	return slices.ContainsFunc(m.legacy, func(l legacy) bool { return l.controller == name })
}

// Create creates an instance's cgroup and sets its limits.
func (m *Manager) Create(name string, limits Limits) (Group, error) {
	group := m.Path(name)
	controls := make([][]control, 0, len(group))
	if m.parent != "" {
		controls = append(controls, m.controls(limits))
	}

	for _, l := range m.legacy {
		controls = append(controls, l.controls(limits))
	}

	for n, path := range group {
		if err := m.ensureBelow(path); err != nil {
			return nil, fmt.Errorf("cgroup: create %s: %w", path, err)
		}
		for _, control := range controls[n] {
			if err := write(filepath.Join(path, control.file), control.value); err != nil && !control.optional {
				return nil, fmt.Errorf("cgroup: set %s of %s to %s: %w", control.file, name, control.value, err)
			}
		}
	}

	_ = m.applyTotal() // the parents may just have been created again; SetTotal reports errors
	return group, nil
}

type control struct {
	file, value string
	optional    bool // ignored if the kernel lacks the file
}

func (m *Manager) controls(limits Limits) []control {
	var list []control
	if slices.Contains(m.controllers, "cpu") {
		value := fmt.Sprintf("max %d", periodMicroseconds)
		if limits.CPUMillicores > 0 {
			value = fmt.Sprintf("%d %d", quotaOf(limits.CPUMillicores), periodMicroseconds)
		}
		list = append(list, control{"cpu.max", value, false})
		if limits.WeightPercent > 0 {
			list = append(list, control{"cpu.weight", weightOf(limits.WeightPercent, cpuWeight), true})
		}
	}

	if slices.Contains(m.controllers, "memory") {
		value := "max"
		if limits.MemoryMiB > 0 {
			bytes := uint64(limits.MemoryMiB) << 20
			value = strconv.FormatUint(bytes, 10)
			high := strconv.FormatUint(bytes-bytes/highFraction, 10)
			list = append(list, control{"memory.swap.max", "0", true}, control{"memory.high", high, true})
			// The limit is also a reservation: the page cache of instances without one is reclaimed first.
			list = append(list, control{"memory.low", value, true})
		}

		list = append(list, control{"memory.max", value, false}, control{"memory.oom.group", "1", true})
	}

	if slices.Contains(m.controllers, "pids") {
		list = append(list, control{"pids.max", pidsOf(limits), false})
	}
	if slices.Contains(m.controllers, "io") {
		list = append(list, control{"io.weight", weightOf(limits.WeightPercent, ioWeight), true})
	}

	return list
}

// weightOf scales the default weight by percent.
func weightOf(percent uint32, even uint64) string {
	if percent == 0 {
		percent = 100
	}
	return strconv.FormatUint(max(1, even*uint64(percent)/100), 10)
}

// quotaOf returns the CPU quota per period.
func quotaOf(millicores uint32) uint64 {
	return max(quotaMinimum, uint64(millicores)*periodMicroseconds/1000)
}

func pidsOf(limits Limits) string {
	if limits.PIDs == 0 {
		return strconv.Itoa(PIDsDefault)
	}
	return strconv.FormatUint(uint64(limits.PIDs), 10)
}

// Remove removes a cgroup and its descendants, waiting for killed processes to exit.
func (m *Manager) Remove(name string) error {
	special := name == "" || name == "." || name == ".."
	if special || filepath.Base(name) != name {
		return fmt.Errorf("cgroup: invalid group name %q", name)
	}

	for _, path := range m.Path(name) {
		var err error
		for range removeTries {
			err = m.removeTree(path, 0)
			if err == nil || errors.Is(err, fs.ErrNotExist) {
				err = nil
				break
			}
			time.Sleep(10 * time.Millisecond)
		}

		if err != nil {
			return fmt.Errorf("cgroup: remove %s: %w", path, err)
		}
	}

	return nil
}

func (m *Manager) removeTree(path string, depth int) error {
	if entries, err := os.ReadDir(path); err == nil && depth < 16 {
		for _, entry := range entries {
			if entry.IsDir() {
				_ = m.removeTree(filepath.Join(path, entry.Name()), depth+1)
			}
		}
	}
	return m.rmdir(path)
}

// Names lists the existing instance cgroups, so that orphans can be found.
func (m *Manager) Names() []string {
	var names []string
	for _, parent := range m.parents() {
		entries, err := os.ReadDir(parent)
		if err != nil {
			continue
		}

		for _, entry := range entries {
			if entry.IsDir() && !slices.Contains(names, entry.Name()) {
				names = append(names, entry.Name())
			}
		}
	}

	return names
}

func (m *Manager) parents() []string {
	var list []string
	if m.parent != "" {
		list = append(list, m.parent)
	}
	for _, l := range m.legacy {
		list = append(list, l.parent)
	}
	return list
}

// Path returns the Group with the given name.
func (m *Manager) Path(name string) Group {
	var group Group
	for _, parent := range m.parents() {
		group = append(group, filepath.Join(parent, name))
	}
	return group
}
