package cgroup

import (
	"path/filepath"
	"strconv"
)

const (
	// spareFraction is the part of the instances' total memory that LimitToSpare leaves for the others to grow into.
	spareFraction = 16
	// spareMin is enough for the kernel to accept a limit, and for a small program to start.
	spareMin = 32 << 20
)

// LimitToSpare limits a group to the memory that the other instances do not need now. If the group then takes all that, the kernel
// kills a process of the group, and none of another. It does nothing without a memory controller. m may be nil.
func (m *Manager) LimitToSpare(name string) {
	if m == nil {
		return
	}

	parent, isLegacy := m.parentFor("memory")
	total := m.total.Load()
	if parent == "" || total == nil {
		return
	}

	group, totalBytes := filepath.Join(parent, name), uint64(total.MemoryMiB)<<20
	all := neededMemory(parent, isLegacy)
	others := all - min(neededMemory(group, isLegacy), all)
	limit := max(totalBytes-min(others+totalBytes/spareFraction, totalBytes), spareMin)

	file := "memory.max"
	if isLegacy {
		file = "memory.limit_in_bytes"
	}
	_ = write(filepath.Join(group, file), strconv.FormatUint(limit, 10)) // cgroup v1 refuses less than is in use
}

// neededMemory returns the bytes of a cgroup that the kernel cannot take back by dropping caches.
func neededMemory(path string, isLegacy bool) uint64 {
	file, caches := "memory.current", []string{"active_file", "inactive_file", "slab_reclaimable"}
	if isLegacy {
		file, caches = "memory.usage_in_bytes", []string{"total_active_file", "total_inactive_file"}
	}

	needed, _ := number(filepath.Join(path, file))
	for _, cache := range caches {
		bytes, _ := counter(filepath.Join(path, "memory.stat"), cache)
		needed -= min(bytes, needed)
	}
	return needed
}
