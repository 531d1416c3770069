package cluster

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// process is one entry of /proc.
type process struct{ id, parent int }

// scanProcesses lists the living processes of this machine, without zombies.
func scanProcesses() []process {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return nil
	}

	var all []process
	for _, entry := range entries {
		id, err := strconv.Atoi(entry.Name())
		if err != nil {
			continue
		}

		stat, err := os.ReadFile("/proc/" + entry.Name() + "/stat")
		if err != nil {
			continue // the process has exited
		}
		if p, ok := parseStat(id, stat); ok {
			all = append(all, p)
		}
	}

	return all
}

// parseStat parses the state and parent PID from /proc/PID/stat. They follow the command name, which may contain
// parentheses.
func parseStat(id int, stat []byte) (process, bool) {
	_, afterName, found := strings.CutLast(string(stat), ")")
	if !found {
		return process{}, false
	}

	fields := strings.Fields(afterName)
	if len(fields) < 2 || fields[0] == "Z" || fields[0] == "X" {
		return process{}, false
	}

	parent, err := strconv.Atoi(fields[1])
	return process{id: id, parent: parent}, err == nil
}

// membership says which processes belong to a cell.
type membership struct {
	keeper    int    // the root of its process tree, 0 = none
	namespace string // target of /proc/<pid>/ns/net, "" = not used
	directory string // matches processes whose command line or working directory is under it
	group     string // cgroup; "" = not used
}

// find returns the process IDs of a cell, never our own.
func (m membership) find() []int {
	all := scanProcesses()
	grouped := groupProcesses(m.group)
	found := map[int]bool{}
	for _, p := range all {
		if p.id != os.Getpid() && (p.id == m.keeper || grouped[p.id] || m.owns(p.id)) {
			found[p.id] = true
		}
	}

	for grown := true; grown; { // at most as many rounds as the tree is deep
		grown = false
		for _, p := range all {
			if !found[p.id] && found[p.parent] && p.id != os.Getpid() {
				found[p.id], grown = true, true
			}
		}
	}

	ids := make([]int, 0, len(found))
	for id := range found {
		ids = append(ids, id)
	}

	slices.Sort(ids)
	return ids
}

func (m membership) owns(id int) bool {
	base := "/proc/" + strconv.Itoa(id)
	if m.namespace != "" {
		if link, err := os.Readlink(base + "/ns/net"); err == nil && link == m.namespace {
			return true
		}
	}

	if within(readLink(base+"/cwd"), m.directory) {
		return true
	}

	line, err := os.ReadFile(base + "/cmdline")
	if err != nil {
		return false
	}

	for argument := range strings.SplitSeq(string(line), "\x00") {
		if within(argument, m.directory) {
			return true
		}
	}

	return false
}

// binaryOf returns the path of a process's binary, or "".
func binaryOf(id int) string {
	base := "/proc/" + strconv.Itoa(id)
	if path := readLink(base + "/exe"); path != "" {
		return path
	}

	// Without CAP_SYS_PTRACE, even root cannot read that link of another user's process.
	line, _ := os.ReadFile(base + "/cmdline") // empty if the process has exited
	path, _, _ := strings.Cut(string(line), "\x00")
	return path
}

func readLink(path string) string {
	target, err := os.Readlink(path)
	if err != nil {
		return ""
	}
	return target
}

func within(path, directory string) bool {
	return directory != "" && (path == directory || strings.HasPrefix(path, directory+"/"))
}

// killRounds limits killAll's retries, which catch processes that forked during a round.
const killRounds = 500

// killAll sends SIGKILL until the cell has no processes.
func (m membership) killAll() error {
	var left []int
	killGroup(m.group)

	// The keeper dies last. Without it, a process that was forked during a round would lose its link to the cell.
	if m.keeper != 0 {
		_ = unix.Kill(m.keeper, unix.SIGSTOP) // so that it forks nothing itself
	}

	for range killRounds {
		left = m.find()
		if len(left) == 0 {
			return nil
		}

		for _, id := range left {
			if id != m.keeper || len(left) == 1 {
				_ = unix.Kill(id, unix.SIGKILL) // it may have exited already
			}
		}

		time.Sleep(10 * time.Millisecond)
	}

	return fmt.Errorf("processes %v of %s survived SIGKILL", left, m.directory)
}

// signalAll signals all of the cell's processes and returns their PIDs.
func (m membership) signalAll(signal unix.Signal) []int {
	ids := m.find()
	for _, id := range ids {
		_ = unix.Kill(id, signal)
	}
	return ids
}
