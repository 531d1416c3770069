package procfs

import (
	"maps"
	"os"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
)

// Tree identifies an instance's processes when cgroups are unavailable: the members of its session and the descendants
// of its roots. The shim is a subreaper, so a process that daemonizes is still found.
type Tree struct {
	Session int     // session id, 0 = none
	Root    Process // included, with its descendants
	Adopter Process // only its descendants are included
	Keep    int     // PID to exclude
}

const (
	// processesMax bounds one scan; pid_max is at most 4194304, real hosts are far below.
	processesMax = 1 << 17
	// killRounds limits the rescans in Kill. Without a cgroup, a fork bomb may survive them.
	killRounds = 200
)

// Members returns the tree's live processes.
func (t Tree) Members() []Process {
	all := scan()
	byPID := make(map[int]*stat, len(all))
	for i := range all {
		byPID[all[i].PID] = &all[i]
	}

	root, adopter := byPID[t.Root.PID], byPID[t.Adopter.PID]
	if root != nil && root.Process != t.Root {
		root = nil
	}
	if adopter != nil && adopter.Process != t.Adopter {
		adopter = nil
	}

	var members []Process
	for i := range all {
		s := &all[i]
		exempt := s.PID == t.Keep || s.PID <= 1 || s == adopter
		if exempt || s.exited() {
			continue
		}

		inSession := t.Session > 0 && s.session == t.Session
		if inSession || descends(s, root, byPID) || descends(byPID[s.parent], adopter, byPID) {
			members = append(members, s.Process)
		}
	}

	return members
}

// descends reports whether s is ancestor or one of its descendants.
func descends(s, ancestor *stat, byPID map[int]*stat) bool {
	if ancestor == nil {
		return false
	}

	for range 1 << 12 { // the scan is not atomic, so it may contain a cycle
		if s == nil {
			return false
		}
		if s == ancestor {
			return true
		}
		s = byPID[s.parent]
	}

	return false
}

// Kill sends SIGKILL until the tree is empty and reports whether it succeeded. It waits for every signalled process,
// even one that was reparented out of the tree.
func (t Tree) Kill() bool {
	members := map[Process]bool{}
	for round := range killRounds {
		maps.DeleteFunc(members, func(p Process, _ bool) bool { return !p.Alive() })
		for _, p := range t.Members() {
			members[p] = true
		}

		if len(members) == 0 {
			return true
		}

		for p := range members {
			_ = p.Signal(unix.SIGKILL)
		}

		time.Sleep(min(time.Millisecond<<min(round, 5), 20*time.Millisecond))
	}

	return false
}

func scan() []stat {
	directory, err := os.Open("/proc")
	if err != nil {
		return nil
	}
	defer directory.Close()

	var all []stat
	for len(all) < processesMax {
		names, err := directory.Readdirnames(256)
		for _, name := range names {
			pid, err := strconv.Atoi(name)
			if err != nil {
				continue
			}
			if s, err := readStat(pid); err == nil {
				all = append(all, s)
			}
		}

		if err != nil {
			break
		}
	}

	return all
}
