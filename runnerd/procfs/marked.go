package procfs

import (
	"os"
	"strconv"
	"strings"
	"syscall"
)

// Marked is a process that has a marker variable in its environment.
type Marked struct {
	Process
	Value string // the marker variable's value
	// Leader is the marked process's first child that leads its own session, or zero.
	Leader Process
}

// FindMarked returns this user's processes that were started with the given first argument and environment variable.
// Other users cannot forge either.
func FindMarked(argument, variable string) []Marked {
	var found []Marked
	all := scan()
	for i := range all {
		s := &all[i]
		if s.exited() || s.PID == os.Getpid() || !ours(s.PID) {
			continue
		}

		arguments := procFields(s.PID, "cmdline")
		if len(arguments) < 2 || arguments[1] != argument {
			continue
		}

		for _, field := range procFields(s.PID, "environ") {
			if value, ok := strings.CutPrefix(field, variable+"="); ok {
				found = append(found, Marked{Process: s.Process, Value: value, Leader: leaderOf(s, all)})
				break
			}
		}
	}

	return found
}

func leaderOf(parent *stat, all []stat) Process {
	var leader Process
	for i := range all {
		s := &all[i]
		leadsSession := s.parent == parent.PID && s.session == s.PID && !s.exited()
		if leadsSession && (leader.PID == 0 || s.StartTicks < leader.StartTicks) {
			leader = s.Process
		}
	}

	return leader
}

func ours(pid int) bool {
	info, err := os.Stat("/proc/" + strconv.Itoa(pid))
	if err != nil {
		return false
	}
	stat, ok := info.Sys().(*syscall.Stat_t)
	return ok && int(stat.Uid) == os.Geteuid()
}

// procFields reads a file of NUL-terminated fields.
func procFields(pid int, name string) []string {
	raw, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/" + name)
	if err != nil {
		return nil
	}
	return strings.Split(string(raw), "\x00")
}
