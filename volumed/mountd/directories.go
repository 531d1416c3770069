package mountd

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/audit"
	"colloid.net/internal/hostaccess"
	"colloid.net/internal/livedir"
	"colloid.net/internal/policyfile"
	"colloid.net/internal/ratelog"
	"colloid.net/ipc/fence"
	"colloid.net/volumed/holder"
)

// This file has the daemon's part in live directories: it keeps each of them guarded. The holders mount the volumes on the guards.

const (
	// guardRetry is the time between two attempts to mount a guard.
	guardRetry = 2 * time.Second
	// guardCheck is the time between two checks without a cause. The kernel reports no change when a directory above a mount is renamed.
	guardCheck = 10 * time.Second
	// recheckSignal tells a holder that the list of live directories or the mount table has changed.
	recheckSignal = unix.SIGUSR1
	// problemsMax limits the problems in a report, which must fit into one message.
	problemsMax = 8
)

// readDirectories returns the list at a path, provided that only root can change it.
func readDirectories(path string) (livedir.List, error) {
	return livedir.ReadWith(path, func(file string) ([]byte, error) { return policyfile.Read(file, nil) })
}

// fileVersion changes whenever a file does. It is zero for a missing file.
type fileVersion struct {
	inode   uint64
	changed unix.Timespec
}

func versionsOf(files []string) (versions []fileVersion) {
	for _, file := range files {
		var status unix.Stat_t
		_ = unix.Stat(file, &status) // most hosts have no such file
		versions = append(versions, fileVersion{status.Ino, status.Ctim})
	}
	return versions
}

// guardian keeps the guards of the host's live directories in place.
type guardian struct {
	state string // mountd's directory
	path  string // of the list
	audit *audit.Log

	list      livedir.List // the last valid one
	listError error
	versions  []fileVersion // of the list's files
	mounts    int           // /proc/self/mountinfo, or 0 before the first live directory

	tried     time.Time
	isPending bool             // a guard may be missing
	isRunning bool             // children are mounting guards
	problems  map[string]error // of the last attempt, by path
	previous  map[string]error // the same for the attempt before
	results   chan map[string]error
}

// refresh notices changes of the list and of the mount table, and passes them on to the holders with the given process IDs.
func (g *guardian) refresh(holders []int) {
	hasNewList := g.reload()
	hasNewMounts := len(g.list) > 0 && g.pollMounts()
	if hasNewList || hasNewMounts {
		g.isPending = true
		for _, pid := range holders {
			_ = unix.Kill(pid, recheckSignal) // it may have exited
		}
	}

	isRetryDue := len(g.problems) > 0 && time.Since(g.tried) > guardRetry
	isCheckDue := len(g.list) > 0 && time.Since(g.tried) > guardCheck
	isDue := g.isPending || isRetryDue || isCheckDue
	if g.isRunning || !isDue {
		return
	}

	g.isPending, g.isRunning, g.tried = false, true, time.Now()
	go func(list livedir.List) { g.results <- guardAll(g.state, list) }(g.list)
}

// reload reports whether the list has changed.
func (g *guardian) reload() bool {
	versions := versionsOf(livedir.Files(g.path))
	if slices.Equal(versions, g.versions) && g.listError == nil {
		return false
	}

	list, err := readDirectories(g.path)
	g.versions, g.listError = versions, err
	if err != nil {
		return false
	}

	for _, d := range list {
		if !slices.Contains(g.list, d) {
			g.audit.Record(audit.Source{}, fmt.Sprintf("show volume %s at %s", d.Volume, d.Path), "allowed")
		}
	}
	g.list = list
	return true
}

// pollMounts reports whether the mount table may have changed since the last call. See proc_pid_mounts(5).
func (g *guardian) pollMounts() bool {
	if g.mounts <= 0 {
		g.mounts, _ = unix.Open("/proc/self/mountinfo", unix.O_RDONLY|unix.O_CLOEXEC, 0) // the next call tries again
		return true
	}

	events, err := unix.Poll([]unix.PollFd{{Fd: int32(g.mounts), Events: unix.POLLPRI}}, 0)
	return events > 0 || err != nil
}

func (g *guardian) finish(problems map[string]error) {
	g.isRunning = false
	g.previous, g.problems = g.problems, problems
	for _, path := range slices.Sorted(maps.Keys(problems)) {
		ratelog.Warn("cannot guard a live directory yet", "path", path, "error", problems[path])
	}
}

// describe returns the live directories for blockd.
func (g *guardian) describe() *holder.Directories {
	described := &holder.Directories{Groups: map[string]string{}}
	count := 0
	for _, d := range g.list {
		problem := described.Groups[d.Group]
		isLasting := g.problems[d.Path] != nil && g.previous[d.Path] != nil // attach lists a path just before it has its guard
		if problem == "" && isLasting && count < problemsMax {
			problem = holder.Describe(g.problems[d.Path])
			count++
		}
		described.Groups[d.Group] = problem
	}
	return described
}

// guardAll mounts the missing guards, and removes the volumes that lack their holder's mount. It returns the failures by path. Each
// path has a child of its own, so that one stalled file system leaves no other directory without its guard.
func guardAll(state string, list livedir.List) map[string]error {
	table, err := hostaccess.LocalMounts()
	if err != nil {
		ratelog.Warn("cannot read the mount table, so each live directory is checked by its path", "error", err)
	}

	failures := make([]error, len(list))
	var children sync.WaitGroup
	for i, d := range list {
		directory := fence.GroupDirectory(state, d.Group)
		if step := d.NextStep(table, deviceIn(table, directory)); step == livedir.Done || step == livedir.MountVolume {
			continue
		}

		argument, _ := json.Marshal(d) // strings and booleans always marshal
		children.Go(func() { failures[i] = runBounded(context.Background(), self("guard", directory, string(argument))) })
	}
	children.Wait()

	problems := map[string]error{}
	for i, err := range failures {
		if err != nil {
			problems[list[i].Path] = err
		}
	}
	return problems
}

// deviceIn returns the device of the file system that is mounted in a holder's directory, or "".
func deviceIn(table hostaccess.Mounts, directory string) string {
	point, err := filepath.EvalSymlinks(directory)
	if err != nil {
		return ""
	}

	if m := table.Of(mountPoint(point)); m.Point == mountPoint(point) {
		return m.Device
	}
	return ""
}

// stepGuard leaves a live directory with its guard, or with the volume that is mounted in a holder's directory. No holder takes these
// steps, because two processes that removed the same volume would also remove its guard.
func stepGuard(directory, argument string) error {
	var d livedir.Directory
	if err := json.Unmarshal([]byte(argument), &d); err != nil {
		return fmt.Errorf("decode the description of the directory: %w", err)
	}
	if err := d.Validate(); err != nil {
		return err
	}

	switch step, err := nextStep(directory, d); {
	case err != nil:
		return err
	case step == livedir.MountGuard:
		return livedir.MountGuardAt(d.Path)
	case step == livedir.RemoveVolume:
		return livedir.Unmount(d.Path)
	}
	return nil
}

// nextStep returns the step that a live directory needs to show the volume that is mounted in a holder's directory, if there is one.
func nextStep(directory string, d livedir.Directory) (livedir.Step, error) {
	table, err := hostaccess.LocalMounts()
	if err != nil {
		return 0, err
	}

	step := d.NextStep(table, deviceIn(table, directory))
	if step == livedir.Obstructed {
		return 0, fmt.Errorf("something else is mounted on %s", d.Path)
	}
	return step, nil
}

// runBootGuards mounts the guards of the list at a path, before any service of the host can find an empty directory.
func runBootGuards(state, path string) error {
	list, err := readDirectories(path)
	if err != nil {
		return err
	}

	var children sync.WaitGroup
	for path, err := range guardAll(state, list) {
		fmt.Fprintf(os.Stderr, "cannot guard %s: %v\n", path, err)
		children.Go(func() {
			if err := runBounded(context.Background(), self("guard-moved", path, list.At(path).Handle)); err != nil {
				fmt.Fprintf(os.Stderr, "cannot guard the stub of %s elsewhere: %v\n", path, err)
			}
		})
	}
	children.Wait()
	return nil
}

// stepGuardMoved guards the stub that has left a path. The volume does not follow, because root has agreed only to that path.
func stepGuardMoved(path, handle string) error {
	now, err := livedir.Locate(path, handle)
	if err != nil {
		return err
	}
	return livedir.MountGuardAt(now)
}
