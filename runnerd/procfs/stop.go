package procfs

import (
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// Signal sends a signal to every process of the tree.
func (t Tree) Signal(signal unix.Signal) {
	for _, p := range t.Members() {
		_ = p.Signal(signal) // it may have exited
	}
}

// Stop sends SIGSTOP to the tree and reports whether all its threads have stopped. Call it again until they have.
func (t Tree) Stop() bool {
	members, stopped := t.Members(), true
	for _, p := range members {
		threads, _ := os.ReadDir("/proc/" + strconv.Itoa(p.PID) + "/task")
		for _, thread := range threads {
			id, _ := strconv.Atoi(thread.Name())
			if s, err := readStat(id); err == nil && !strings.ContainsRune("TtZX", rune(s.state)) {
				_ = p.Signal(unix.SIGSTOP) // it may have exited
				stopped = false
				break
			}
		}
	}

	return stopped && slices.Equal(members, t.Members()) // one may have forked just before it stopped
}
