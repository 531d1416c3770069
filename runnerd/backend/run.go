package backend

import (
	"cmp"
	"io"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/runnerd/cgroup"
	"colloid.net/runnerd/procfs"
	"colloid.net/runnerd/record"
	"colloid.net/runnerd/shim"
	"colloid.net/runnerd/wasm"
)

// Run is a handle to an instance's processes. It is a copy, so background goroutines can use it.
type Run struct {
	Directory  string
	Process    procfs.Process
	Shim       procfs.Process
	Groups     *cgroup.Manager
	Group      string
	Release    func(Run)   // removes the cgroup and the backend's host resources
	StopSignal unix.Signal // asks the workload to exit
	Hits       cgroup.Hits // the cgroup's final counters
	SyncVolume string      // the synchronous volume to flush before the run counts as finished, or ""
}

// GroupPath returns the cgroup of the run, or nil.
func (r *Run) GroupPath() cgroup.Group {
	if r.Groups == nil || r.Group == "" {
		return nil
	}
	return r.Groups.Path(r.Group)
}

// Members returns the IDs of the run's processes.
func (r *Run) Members() (pids []int) {
	if group := r.GroupPath(); len(group) > 0 {
		return append(group.Members(), r.Process.PID)
	}

	tree := procfs.Tree{Session: r.Process.PID, Root: r.Process, Adopter: r.Shim, Keep: r.Shim.PID}
	for _, p := range tree.Members() {
		pids = append(pids, p.PID)
	}
	return pids
}

// AwaitDisk waits for as long as the disk keeps the shim from recording the workload's exit. Settle would give up on it.
func (r *Run) AwaitDisk() {
	if r.Shim.Wait(time.Second, nil) {
		return
	}

	// Only the duration of this write matters.
	probe := filepath.Join(r.Directory, "probe")
	_ = record.Keep(probe, record.Record{})
	_ = os.Remove(probe)
}

// Settle waits for the shim to clean up after the workload exits, and reads the exit status. It also kills any
// remaining processes, and calls Release.
func (r *Run) Settle() (code int, reason string) {
	for deadline := time.Now().Add(shimTimeout); shim.Locked(r.Directory); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(deadline) {
			if now := LoadProcess(filepath.Join(r.Directory, shim.FileShim)); now.PID != 0 {
				_ = now.Signal(unix.SIGKILL)
				go func() { // it may be stuck on the disk
					now.Wait(-1, nil)
					ReapShim(now)
				}()
			}
			break
		}
	}

	ReapShim(r.Shim)
	r.clean()
	return ReadExit(r.Directory, r.Process)
}

// clean kills any remaining processes, and calls Release.
func (r *Run) clean() {
	if group := r.GroupPath(); len(group) > 0 {
		KillGroup(group)
	}
	if r.Process.PID > 0 {
		tree := procfs.Tree{Session: r.Process.PID, Root: r.Process, Adopter: r.Shim, Keep: r.Shim.PID}
		tree.Kill()
	}

	if r.Groups != nil && r.Group != "" {
		if hits := r.GroupPath().Hits(); hits != (cgroup.Hits{}) { // an earlier call may have removed the cgroup
			r.Hits = hits
		}
	}

	r.Release(*r)
}

// KillGroup kills all processes in a cgroup.
func KillGroup(group cgroup.Group) {
	if group.Kill() {
		return
	}

	// Without cgroup.kill, freeze first so that processes cannot fork while being killed.
	_ = group.Freeze()
	defer func() { _ = group.Thaw() }()

	for _, pid := range group.Members() {
		if p, err := procfs.Find(pid); err == nil {
			_ = p.Signal(unix.SIGKILL)
		}
	}
}

// ReapShim reaps an exited shim if it is a child of this runnerd.
func ReapShim(p procfs.Process) {
	if p.PID > 0 && !p.Alive() {
		_, _ = unix.Wait4(p.PID, nil, unix.WNOHANG, nil)
	}
}

// LoadProcess reads a process from a record. It returns the zero Process if there is none from the current boot.
func LoadProcess(path string) procfs.Process {
	r, err := record.Load(path)
	if err != nil {
		return procfs.Process{}
	}
	return parseProcess(r, procfs.BootID())
}

func parseProcess(r record.Record, boot string) procfs.Process {
	pid := r.Int("pid")
	if r.Get("boot") != boot || pid <= 0 || pid > math.MaxInt32 {
		return procfs.Process{}
	}
	return procfs.Process{PID: int(pid), StartTicks: r.Uint("ticks")}
}

// parseExit returns the exit status in a record, if the record belongs to the process.
func parseExit(r record.Record, boot string, p procfs.Process) (code int, reason string) {
	number, err := strconv.ParseInt(r.Get("code"), 10, 16)
	validCode := err == nil && shim.UnknownCode <= number && number <= exitCodeMax
	if !validCode || parseProcess(r, boot) != p {
		return shim.UnknownCode, "exited; its exit code is unknown"
	}
	return int(number), r.Get("reason")
}

// exitCodeMax is the highest valid exit code.
const exitCodeMax = 255

// ReadExit returns the exit status that the shim recorded for p.
func ReadExit(directory string, p procfs.Process) (code int, reason string) {
	r, _ := record.Load(filepath.Join(directory, shim.FileExit))
	code, reason = parseExit(r, procfs.BootID(), p)
	if code == wasm.ExitModule || code == wasm.ExitTrap {
		reason = wasmReason(directory, reason)
	}
	return code, reason
}

// WasInterrupted reports whether the run ended because the host was shutting down or its volumes were taken away. It is
// valid after Settle.
func (r *Run) WasInterrupted() bool {
	exit, _ := record.Load(filepath.Join(r.Directory, shim.FileExit)) // without a record, nothing is known
	return exit.Get("interrupted") != ""
}

// Await waits for a shim that is starting or finishing its workload, and reports whether the workload is running.
func (r *Run) Await() bool {
	for deadline := time.Now().Add(shimTimeout); ; time.Sleep(10 * time.Millisecond) {
		locked := shim.Locked(r.Directory)
		r.Process = LoadProcess(filepath.Join(r.Directory, shim.FileRun))
		r.Shim = LoadProcess(filepath.Join(r.Directory, shim.FileShim))
		if r.Process.Alive() {
			return true
		}
		if !locked || time.Now().After(deadline) {
			return false
		}
	}
}

// End stops the workload for good: it sends the stop signal, and kills all processes after the grace period. It does not use
// the disk. Call Settle next.
func (r *Run) End(grace time.Duration, forceStop <-chan struct{}) {
	if r.Process.PID == 0 {
		_ = r.Shim.Signal(unix.SIGKILL) // if there is one, it is stuck in its start
		return
	}

	if r.Process.Alive() && grace > 0 {
		_ = r.Process.Signal(r.StopSignal)
		r.Process.Wait(grace, forceStop)
	}

	r.Kill()
	r.Process.Wait(shimTimeout, nil)
}

// Kill kills all of the workload's processes. The shim survives to log the remaining output.
func (r *Run) Kill() {
	if group := r.GroupPath(); len(group) > 0 {
		KillGroup(group)
	}
	_ = r.Process.Signal(unix.SIGKILL)
	tree := procfs.Tree{Session: r.Process.PID, Root: r.Process, Adopter: r.Shim, Keep: r.Shim.PID}
	tree.Kill()
}

// orphanGrace is how long orphans have between SIGTERM and SIGKILL; runnerd takes no commands meanwhile.
const orphanGrace = 5 * time.Second

// StopOrphan stops a shim and its workload that belong to no known instance.
func StopOrphan(found shim.Found) {
	if found.Workload.PID != 0 {
		_ = found.Workload.Signal(unix.SIGTERM)
		found.Workload.Wait(orphanGrace, nil)
	}
	_ = found.Shim.Signal(unix.SIGSTOP) // keep it as the parent until its descendants are found
	procfs.Tree{Session: found.Workload.PID, Root: found.Workload, Adopter: found.Shim, Keep: found.Shim.PID}.Kill()
	_ = found.Shim.Signal(unix.SIGKILL)
	found.Shim.Wait(time.Second, nil)
}

// wasmReason returns a worker's last logged exit reason. The module can forge it, so it is for display only.
func wasmReason(directory, otherwise string) string {
	file, err := os.OpenFile(filepath.Join(directory, shim.FileLog), os.O_RDONLY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return otherwise
	}
	defer file.Close()

	info, err := file.Stat()
	if err != nil {
		return otherwise
	}

	tail, err := io.ReadAll(io.NewSectionReader(file, max(0, info.Size()-reasonTailBytes), reasonTailBytes))
	if err != nil {
		return otherwise
	}

	return cmp.Or(parseReason(string(tail)), otherwise)
}

// parseReason returns the last reason line in tail, or "".
func parseReason(tail string) string {
	lines := strings.Split(tail, "\n")
	for _, line := range slices.Backward(lines) {
		if reason, found := strings.CutPrefix(line, wasm.ReasonPrefix); found && reason != "" {
			return reason
		}
	}
	return ""
}
