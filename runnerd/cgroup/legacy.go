package cgroup

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/moby/sys/mountinfo"
)

// legacy is a v1 hierarchy for a controller that v2 lacks on this host.
type legacy struct {
	controller string
	parent     string // parent of the instance cgroups
}

// legacyWanted lists the v1 controllers to look for. It adds freezer, which is built into v2.
var legacyWanted = append(slices.Clone(controllersWanted), "freezer")

// findLegacy returns a cgroup v1 controller's mount point and this process's cgroup in it.
func findLegacy(mounts []*mountinfo.Info, groups, controller string) (path string, found bool) {
	index := slices.IndexFunc(mounts, func(m *mountinfo.Info) bool {
		return m.FSType == "cgroup" && slices.Contains(strings.Split(m.VFSOptions, ","), controller)
	})
	if index < 0 {
		return "", false
	}

	root, inside := mounts[index].Mountpoint, mounts[index].Root
	for line := range strings.SplitSeq(groups, "\n") {
		fields := strings.SplitN(line, ":", 3)
		if len(fields) == 3 && slices.Contains(strings.Split(fields[1], ","), controller) && filepath.IsAbs(fields[2]) {
			// In a container the mount shows a part of the hierarchy only.
			return filepath.Join(root, strings.TrimPrefix(filepath.Clean(fields[2]), strings.TrimSuffix(inside, "/"))), true
		}
	}

	return "", false
}

// Detect opens cgroup v2, plus v1 for any missing controllers. If neither is usable, it returns a nil Manager and the
// reason.
func Detect(pid int) (*Manager, error) { return DetectIn("", pid) }

// DetectIn is like Detect, but uses the v2 cgroup parent, unless it is empty, instead of the process's own.
func DetectIn(parent string, pid int) (*Manager, error) {
	mounts, err := mountinfo.GetMounts(nil)
	if err != nil {
		return nil, err
	}

	groups, err := os.ReadFile("/proc/self/cgroup")
	if err != nil {
		return nil, err
	}
	if parent != "" {
		groups = append([]byte("0::"+parent+"\n"), groups...)
	}

	return detect(mounts, string(groups), pid, mkdir, os.Remove)
}

func detect(mounts []*mountinfo.Info, groups string, pid int, mkdir, rmdir func(string) error) (*Manager, error) {
	root, own, err := find(mounts, groups)
	m := &Manager{mkdir: mkdir, rmdir: rmdir}
	if err == nil {
		var opened *Manager
		opened, err = open(root, own, pid, mkdir, rmdir)
		if err == nil {
			m = opened
		}
	}

	for _, controller := range legacyWanted {
		if slices.Contains(m.controllers, controller) {
			continue
		}
		if controller == "freezer" && m.canFreeze() { // cgroup v2 freezes without a controller
			continue
		}
		if path, found := findLegacy(mounts, groups, controller); found {
			m.addLegacy(controller, path, pid)
		}
	}

	if m.parent == "" && len(m.legacy) == 0 {
		return nil, err
	}

	return m, nil
}

// canFreeze reports whether cgroup v2 is available. Its freezer needs no controller.
func (m *Manager) canFreeze() bool {
	_, err := os.Stat(filepath.Join(m.parent, "cgroup.freeze"))
	return m.parent != "" && err == nil
}

// addLegacy adds a cgroup v1 hierarchy if cgroups can be created in it.
func (m *Manager) addLegacy(controller, path string, pid int) {
	parent := filepath.Join(path, instancesName)
	probe := filepath.Join(parent, fmt.Sprintf("probe-%d", pid))
	if m.ensure(parent) != nil || m.ensureBelow(probe) != nil {
		return
	}
	_ = m.rmdir(probe)
	m.legacy = append(m.legacy, legacy{controller, parent})
}

// legacySwapFile limits memory and swap together.
const legacySwapFile = "memory.memsw.limit_in_bytes"

// controls returns the v1 settings in write order. The memory+swap limit must follow the memory limit and exists only
// with swap accounting.
func (l legacy) controls(limits Limits) []control {
	switch l.controller {
	case "cpu":
		quota := "-1"
		if limits.CPUMillicores > 0 {
			quota = strconv.FormatUint(quotaOf(limits.CPUMillicores), 10)
		}

		list := []control{
			{"cpu.cfs_period_us", strconv.Itoa(periodMicroseconds), false}, {"cpu.cfs_quota_us", quota, false},
		}
		if limits.WeightPercent > 0 { // even 1% is above the kernel's minimum
			list = append(list, control{"cpu.shares", weightOf(limits.WeightPercent, cpuShares), true})
		}

		return list
	case "memory":
		if limits.MemoryMiB == 0 {
			return nil
		}
		bytes := strconv.FormatUint(uint64(limits.MemoryMiB)<<20, 10)
		return []control{
			{"memory.swappiness", "0", true}, {"memory.limit_in_bytes", bytes, false},
			{legacySwapFile, bytes, true},
		}
	case "pids":
		return []control{{"pids.max", pidsOf(limits), false}}
	}

	return nil
}
