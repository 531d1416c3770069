package shim

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"colloid.net/runnerd/procfs"
	"colloid.net/runnerd/record"
)

// markVariable records the instance's directory, and in watch mode its process, in the shim's environment. runnerd uses
// it to find running instances after its state directory is replaced.
const markVariable = "COLLOID_INSTANCE"

func (c *Config) mark() string {
	if c.Watch {
		return fmt.Sprintf("%s=%d:%d:%s", markVariable, c.Root.PID, c.Root.StartTicks, c.Directory)
	}
	return fmt.Sprintf("%s=0:0:%s", markVariable, c.Directory)
}

// Found describes a running shim.
type Found struct {
	Shim      procfs.Process
	Workload  procfs.Process // zero if the workload is not running
	Directory string
}

// FindAll lists the shims of this user whose instances lie directly below a directory.
func FindAll(root string) []Found {
	var list []Found
	for _, marked := range procfs.FindMarked(ArgumentShim, markVariable) {
		watched, directory, ok := parseMark(marked.Value)
		if !ok || filepath.Dir(directory) != filepath.Clean(root) {
			continue
		}
		if elsewhere(marked.Process.PID, filepath.Dir(filepath.Clean(root))) {
			continue
		}

		found := Found{Shim: marked.Process, Workload: marked.Leader, Directory: directory}
		if watched.Alive() {
			found.Workload = watched
		}

		list = append(list, found)
	}

	return list
}

// parseMark reads PID:TICKS:DIRECTORY. The process is zero where there is none yet.
func parseMark(value string) (watched procfs.Process, directory string, ok bool) {
	parts := strings.SplitN(value, ":", 3)
	if len(parts) != 3 {
		return procfs.Process{}, "", false
	}

	pid, err1 := strconv.ParseUint(parts[0], 10, 31)
	ticks, err2 := strconv.ParseUint(parts[1], 10, 64)
	if err1 == nil && err2 == nil && pid > 0 {
		watched = procfs.Process{PID: int(pid), StartTicks: ticks}
	}

	return watched, parts[2], true
}

// elsewhere reports whether path is a different directory in pid's mount namespace, which means that the shim belongs
// to another runnerd. It compares current views, so replacing the directory has no effect.
func elsewhere(pid int, path string) bool {
	theirs, err := os.Stat(filepath.Join("/proc", strconv.Itoa(pid), "root", path))
	if err != nil {
		return false
	}
	own, err := os.Stat(path)
	return err == nil && !os.SameFile(theirs, own)
}

// Restore rewrites the run and shim files of an instance.
func Restore(directory string, workload, watcher procfs.Process) error {
	if err := record.Keep(filepath.Join(directory, FileRun), processRecord(workload)); err != nil {
		return err
	}
	return record.Keep(filepath.Join(directory, FileShim), processRecord(watcher))
}
