package procfs

import (
	"os"
	"strconv"
	"strings"
)

// UsedMemory returns the bytes of the machine's memory that the kernel cannot free by dropping caches, or 0 if that is unknown.
func UsedMemory() uint64 {
	kibibytes := numbersByName("/proc/meminfo", 1)
	used := (kibibytes["MemTotal:"] - kibibytes["MemAvailable:"]) << 10

	// ZFS shrinks its cache on demand, but Linux does not count that cache as available.
	zfs := numbersByName("/proc/spl/kstat/zfs/arcstats", 2)
	cache := zfs["size"] - min(zfs["c_min"], zfs["size"])
	return used - min(cache, used)
}

// numbersByName returns one column of a table whose lines begin with a name. A missing file is an empty table.
func numbersByName(path string, column int) map[string]uint64 {
	text, _ := os.ReadFile(path)
	numbers := map[string]uint64{}
	for line := range strings.Lines(string(text)) {
		if fields := strings.Fields(line); len(fields) > column {
			numbers[fields[0]], _ = strconv.ParseUint(fields[column], 10, 64)
		}
	}
	return numbers
}
