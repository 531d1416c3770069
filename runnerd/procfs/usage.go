package procfs

import (
	"bytes"
	"os"
	"strconv"
)

// Usage returns the total CPU time and resident memory of the processes. Shared pages count once per process.
func Usage(pids []int) (cpuMicroseconds, memoryBytes uint64) {
	page := uint64(os.Getpagesize())
	for _, pid := range pids {
		text, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
		if err != nil {
			continue
		}
		ticks, pages := parseUsage(text)
		cpuMicroseconds += ticks * (1_000_000 / ticksPerSecond)
		memoryBytes += pages * page
	}

	return cpuMicroseconds, memoryBytes
}

// parseUsage returns the CPU ticks and resident pages in a stat file, or zeros if it is malformed.
func parseUsage(text []byte) (ticks, pages uint64) {
	fields := bytes.Fields(text[bytes.LastIndexByte(text, ')')+1:]) // field 3 (state) is index 0
	if len(fields) < 22 {
		return 0, 0
	}

	number := func(index int) uint64 {
		n, _ := strconv.ParseUint(string(fields[index]), 10, 63)
		return n
	}

	return number(11) + number(12), number(21)
}

// Usage returns the total usage of the tree, excluding processes that have exited.
func (t Tree) Usage() (cpuMicroseconds, memoryBytes uint64, ok bool) {
	members := t.Members()
	pids := make([]int, 0, len(members))
	for _, p := range members {
		pids = append(pids, p.PID)
	}
	cpuMicroseconds, memoryBytes = Usage(pids)
	return cpuMicroseconds, memoryBytes, len(pids) > 0
}
