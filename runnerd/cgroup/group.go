package cgroup

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"
)

// Group lists an instance's cgroup directories, with v2 first. It is empty if cgroups are unavailable.
type Group []string

// Add moves a process into the group.
func (g Group) Add(pid int) error {
	for _, path := range g {
		if err := write(filepath.Join(path, "cgroup.procs"), strconv.Itoa(pid)); err != nil {
			return fmt.Errorf("cgroup: move process %d to %s: %w", pid, path, err)
		}
	}
	return nil
}

// Weigh changes Limits.WeightPercent of the group.
func (g Group) Weigh(percent uint32) {
	for _, path := range g {
		for file, even := range map[string]uint64{"cpu.weight": cpuWeight, "io.weight": ioWeight, "cpu.shares": cpuShares} {
			_ = write(filepath.Join(path, file), weightOf(percent, even)) // each hierarchy has only some of these files
		}
	}
}

// Members returns the PIDs in the cgroup.
func (g Group) Members() []int {
	var pids []int
	for _, path := range g {
		pids = parseMembers(pids, words(filepath.Join(path, "cgroup.procs")))
	}
	return pids
}

// parseMembers adds the PIDs in words to a list, skipping duplicates.
func parseMembers(pids []int, words []string) []int {
	seen := make(map[int]bool, len(pids))
	for _, pid := range pids {
		seen[pid] = true
	}

	for _, word := range words {
		if pid, err := strconv.ParseUint(word, 10, 31); err == nil && pid > 0 && !seen[int(pid)] {
			seen[int(pid)] = true
			pids = append(pids, int(pid))
		}
	}

	return pids
}

// Kill kills all processes in the cgroup and its descendants. It returns false if the kernel lacks cgroup.kill (v2,
// Linux 5.14).
func (g Group) Kill() bool {
	return len(g) > 0 && write(filepath.Join(g[0], "cgroup.kill"), "1") == nil
}

// freezeTimeout is how long to wait for processes to finish their system calls and freeze.
const freezeTimeout = 2 * time.Second

// Freeze suspends all processes until Thaw. If freezing is unsupported or times out, it leaves them running and returns
// an error.
func (g Group) Freeze() error {
	err := g.freeze("1", "FROZEN")
	if err == nil {
		for deadline := time.Now().Add(freezeTimeout); ; time.Sleep(time.Millisecond) {
			if g.frozen() {
				return nil
			}
			if time.Now().After(deadline) {
				err = fmt.Errorf("cgroup: processes in %s did not freeze within %v", g[0], freezeTimeout)
				break
			}
		}
	}

	_ = g.Thaw()
	return err
}

// Thaw resumes a frozen cgroup.
func (g Group) Thaw() error { return g.freeze("0", "THAWED") }

// TryFreeze begins to freeze the group and reports whether all its processes have stopped.
func (g Group) TryFreeze() (frozen bool, err error) {
	err = g.freeze("1", "FROZEN")
	return err == nil && g.frozen(), err
}

func (g Group) freeze(state, legacy string) error {
	for _, path := range g {
		if write(filepath.Join(path, "cgroup.freeze"), state) == nil {
			return nil
		}
		if write(filepath.Join(path, "freezer.state"), legacy) == nil {
			return nil
		}
	}

	return fmt.Errorf("cgroup: this host cannot freeze the group %v", []string(g))
}

func (g Group) frozen() bool {
	for _, path := range g {
		if n, found := counter(filepath.Join(path, "cgroup.events"), "frozen"); found {
			return n == 1
		}
		if text, err := os.ReadFile(filepath.Join(path, "freezer.state")); err == nil {
			return strings.TrimSpace(string(text)) == "FROZEN"
		}
	}

	return false
}

// OOMKills returns the number of processes in the cgroup that were OOM-killed.
func (g Group) OOMKills() uint32 {
	for _, path := range g {
		for _, file := range []string{"memory.events", "memory.oom_control"} {
			if n, found := counter(filepath.Join(path, file), "oom_kill"); found {
				return uint32(min(n, 1<<32-1))
			}
		}
	}
	return 0
}

// counter reads one line "name number" of a flat control file.
func counter(path, name string) (uint64, bool) {
	file, err := os.Open(path)
	if err != nil {
		return 0, false
	}
	defer file.Close()
	return parseCounter(file, name)
}

func parseCounter(file io.Reader, name string) (uint64, bool) {
	lines := bufio.NewScanner(file)
	for lines.Scan() {
		fields := strings.Fields(lines.Text())
		if len(fields) == 2 && fields[0] == name {
			n, err := strconv.ParseUint(fields[1], 10, 64)
			return n, err == nil
		}
	}

	return 0, false
}
