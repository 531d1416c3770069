package daemon

import (
	"bytes"
	"os"
	"strconv"
	"time"

	"colloid.net/internal/idle"
	"colloid.net/meshd/cell"
	"golang.org/x/sys/unix"
)

// loadInterval is how often the host's load is sampled.
const loadInterval = 5 * time.Second

// sampleLoad reports host load to the cell until the daemon stops. Unreadable values count as zero, since they are only
// displayed.
func (d *Daemon) sampleLoad() {
	var before cpuTime
	for round := 0; ; round++ {
		if round%linkRounds == 1 {
			d.checkLinks()
		}

		now := readCPUTime()
		sample := cell.HostLoad{CPU: now.since(before), Memory: memoryInUse(), Disk: diskInUse(d.options.Directory)}
		if before.total != 0 {
			d.inbox.post(func() { d.cell.Load(d.reactor.Now(), sample) })
		}

		before = now
		select {
		case <-d.stopped:
			return
		case <-idle.Next(loadInterval):
		}
	}
}

// cpuTime is the first line of /proc/stat, in ticks.
type cpuTime struct{ total, idle uint64 }

func readCPUTime() (t cpuTime) {
	raw, err := os.ReadFile("/proc/stat")
	if err != nil {
		return t
	}
	return parseCPUTime(raw)
}

func parseCPUTime(raw []byte) (t cpuTime) {
	line, _, _ := bytes.Cut(raw, []byte("\n"))
	for i, field := range bytes.Fields(line) {
		if i == 0 || i > 8 { // skip the label and guest time, which user time includes
			continue
		}
		ticks, _ := strconv.ParseUint(string(field), 10, 64)
		t.total += ticks
		if i == 4 || i == 5 {
			t.idle += ticks
		}
	}

	return t
}

// since returns the share of busy time after before, in hundredths of a percent.
func (t cpuTime) since(before cpuTime) int {
	total, idle := t.total-before.total, t.idle-before.idle
	if t.total <= before.total || idle > total {
		return 0
	}
	return int((total - idle) * 10000 / total)
}

func memoryInUse() int {
	raw, err := os.ReadFile("/proc/meminfo")
	if err != nil {
		return 0
	}
	return parseMemory(raw)
}

// parseMemory returns memory usage in hundredths of a percent, or 0 if unknown.
func parseMemory(raw []byte) int {
	total, available := memoryLine(raw, "MemTotal:"), memoryLine(raw, "MemAvailable:")
	if total == 0 || available > total {
		return 0
	}
	return int((total - available) * 10000 / total)
}

func memoryLine(raw []byte, name string) uint64 {
	_, rest, _ := bytes.Cut(raw, []byte(name))
	fields := bytes.Fields(rest[:min(len(rest), 64)])
	if len(fields) == 0 {
		return 0
	}
	value, _ := strconv.ParseUint(string(fields[0]), 10, 64)
	return value
}

func diskInUse(path string) int {
	var s unix.Statfs_t
	if unix.Statfs(path, &s) != nil || s.Blocks == 0 || s.Bavail > s.Blocks {
		return 0
	}
	return int((s.Blocks - s.Bavail) * 10000 / s.Blocks)
}
