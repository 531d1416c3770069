package cgroup

import (
	"path/filepath"
	"strconv"

	"colloid.net/runnerd/procfs"
)

// Usage returns the cgroup's cumulative CPU time and its working set, which excludes reclaimable page cache. Without a
// memory controller, it sums the processes' resident memory.
func (g Group) Usage() (cpuMicroseconds, memoryBytes uint64, ok bool) {
	for _, path := range g {
		if n, found := counter(filepath.Join(path, "cpu.stat"), "usage_usec"); found {
			cpuMicroseconds, ok = n, true
			break
		}
	}

	if !ok {
		return 0, 0, false
	}

	for _, path := range g {
		for current, inactive := range map[string]string{
			"memory.current": "inactive_file", "memory.usage_in_bytes": "total_inactive_file",
		} {
			numbers := words(filepath.Join(path, current))
			if len(numbers) != 1 {
				continue
			}

			memoryBytes, _ = strconv.ParseUint(numbers[0], 10, 64)
			if n, found := counter(filepath.Join(path, "memory.stat"), inactive); found {
				memoryBytes -= min(n, memoryBytes)
			}

			return cpuMicroseconds, memoryBytes, true
		}
	}

	_, memoryBytes = procfs.Usage(g.Members())
	return cpuMicroseconds, memoryBytes, true
}
