// Package resident finds the processes that outlive an upgrade, because workloads depend on them: the shims, the holders of
// volumes and the WireGuard process. Each has its version in its environment, where root can read it without its help.
package resident

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"colloid.net/internal/version"
)

// versionVariable is absent from the processes of formats 1 and 2.
const versionVariable = "COLLOID_VERSION="

// Variable returns the entry that a daemon adds to the environment of a resident process.
func Variable() string { return versionVariable + version.String() }

// Kind is the job of a resident process.
type Kind int

// The kinds of process.
const (
	Shim Kind = iota + 1
	Holder
	WireGuard
)

// kinds maps a program and its first argument to its job.
var kinds = map[[2]string]Kind{{"runnerd-shim", "shim"}: Shim, {"mountd", "hold"}: Holder, {"bpfd", "wireguard"}: WireGuard}

// Process is a resident process.
type Process struct {
	PID       int
	Kind      Kind
	Version   string   // empty if the process is too old to report one
	Arguments []string // after the one that selects its kind
}

// Group returns the volume group of a holder.
func (p Process) Group() string {
	if p.Kind != Holder || len(p.Arguments) == 0 {
		return ""
	}
	return filepath.Base(p.Arguments[0])
}

// Find returns the resident processes that were started from the programs in a directory. It needs root's capabilities, and
// leaves out a process that exits meanwhile.
func Find(programs string) (found []Process) {
	entries, _ := os.ReadDir("/proc") // without it, no workload can run
	for _, entry := range entries {
		pid, err := strconv.Atoi(entry.Name())
		if err != nil {
			continue
		}
		if p := inspect(pid, programs); p.Kind != 0 {
			found = append(found, p)
		}
	}

	return found
}

// inspect returns a zero Kind for any other process.
func inspect(pid int, programs string) (p Process) {
	directory := filepath.Join("/proc", strconv.Itoa(pid))
	program, _ := os.Readlink(directory + "/exe")
	program = strings.TrimSuffix(program, " (deleted)")
	if filepath.Dir(program) != programs {
		return p
	}

	// A container can give its own programs the same paths.
	theirs, _ := os.Readlink(directory + "/ns/pid")
	ours, _ := os.Readlink("/proc/self/ns/pid")
	arguments, environment := fields(directory+"/cmdline"), fields(directory+"/environ")
	if theirs != ours || len(arguments) < 2 || environment == nil {
		return p
	}

	p = Process{PID: pid, Kind: kinds[[2]string{filepath.Base(program), arguments[1]}], Arguments: arguments[2:]}
	for _, entry := range environment {
		if value, found := strings.CutPrefix(entry, versionVariable); found {
			p.Version = value
		}
	}
	return p
}

// fields returns the strings in a file of /proc, or nil if it cannot be read.
func fields(path string) []string {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil
	}
	return strings.Split(strings.TrimSuffix(string(text), "\x00"), "\x00")
}
