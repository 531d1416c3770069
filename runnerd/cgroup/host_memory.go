package cgroup

import (
	"os"
	"path/filepath"
	"slices"

	"colloid.net/internal/pressure"
	"colloid.net/runnerd/procfs"
)

// HostMemory describes the memory of the host on which the instances run. Values that cannot be measured are zero.
type HostMemory struct {
	TotalMiB uint32
	// OthersMiB is the memory that is used outside the instances' cgroups, without caches.
	OthersMiB uint32
	Stall     pressure.Stall
}

// HostMemory measures the host. m may be nil.
func (m *Manager) HostMemory() HostMemory {
	if m == nil || m.parent == "" {
		return HostMemory{}
	}

	// Only the root cgroup has no type. Below any other, as in a container, /proc also counts the machine's other tenants.
	_, err := os.Stat(filepath.Join(filepath.Dir(m.parent), "cgroup.type"))
	if err == nil || !slices.Contains(m.controllers, "memory") {
		return HostMemory{Stall: pressure.Read(filepath.Join(m.parent, "memory.pressure"))}
	}

	instances := neededMemory(m.parent, false)
	used := procfs.UsedMemory()
	others := used - min(instances, used)
	return HostMemory{TotalMiB: procfs.MemoryMiB(), OthersMiB: uint32(others >> 20), Stall: pressure.Read(pressure.Memory)}
}
