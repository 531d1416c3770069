package runnerd

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd/backend"
	"colloid.net/runnerd/shim"
)

// savedInstance is what the previous runnerd has recorded of an instance.
type savedInstance struct {
	id         InstanceID
	directory  string
	instance   *instance // may be partial or nil if err is set
	isThisBoot bool
	err        error
}

// adoptAll adopts the instances of the previous runnerd, and removes the networks of all others. It waits for no clean-up,
// because after a power cut each instance has one, and a launch waits only for its own.
func (s *Supervisor) adoptAll() error {
	root := filepath.Join(s.options.Directory, instancesDirName)
	entries, err := os.ReadDir(root)
	if err != nil {
		return fmt.Errorf("runnerd: list instances: %w", err)
	}

	// A crash may have come between the removal of a directory and the release of its IDs.
	for _, id := range s.containers.InstancesWithIDs() {
		if !exists(filepath.Join(root, id.String())) {
			s.containers.Forget(id)
		}
	}

	var all []savedInstance
	var ofThisBoot []string
	for _, entry := range entries {
		directory := filepath.Join(root, entry.Name())
		id, ok := backend.ParseInstanceID(entry.Name())
		if !ok || !entry.IsDir() {
			slog.Warn("ignoring an unexpected file", "path", directory)
			continue
		}

		saved := savedInstance{id: id, directory: directory}
		saved.instance, saved.isThisBoot, saved.err = loadInstance(directory, id)
		all = append(all, saved)
		if saved.isThisBoot {
			ofThisBoot = append(ofThisBoot, entry.Name())
		}
	}

	s.retainNetworks(ofThisBoot)
	for _, saved := range all {
		s.adopt(saved)
	}
	return nil
}

// adopt resumes the supervision of one instance from its saved phase. It discards one from before a reboot, or whose
// record is corrupt.
func (s *Supervisor) adopt(saved savedInstance) {
	id, directory, i := saved.id, saved.directory, saved.instance
	shim.EndInside(directory)
	if saved.err != nil {
		slog.Error("cannot adopt instance; removing it", "instance", id, "error", saved.err)
		s.discard(id, directory, i)
		return
	}
	if !saved.isThisBoot {
		if i.phase != phaseStopping { // only the reboot has stopped it, so it may start again
			s.admitAgain(i)
		}
		s.discard(id, directory, i)
		return
	}

	s.instances[id] = i
	i.dirty, i.ownsDirectory = true, true
	i.process = backend.LoadProcess(i.path(shim.FileRun))
	i.shim = backend.LoadProcess(i.path(shim.FileShim))

	switch {
	case i.phase == phaseStopping:
		// stop does not begin anew for an instance in this phase, so the phase is set back first.
		denied := i.denied
		i.phase = phaseLaunching // it may have been stopped while it was launched
		s.stop(i, graceOf(i), i.reason, denied)
	case shim.IsStopping(directory):
		s.resumeStop(i)
	case i.process.Alive():
		slog.Info("adopted instance", "instance", i.id, "workload", i.key, "pid", i.process.PID)
		i.phase = phaseRunning
		s.running(i)
	case i.phase == phaseExited:
		// It stays, with its result and its log, until meshd removes it.
	case i.phase == phaseWaiting:
		s.waitForNext(i, i.reason)
	default:
		s.adoptUnsettled(i)
	}
}

// adoptUnsettled adopts an instance whose process is not running. Its shim may be starting it, recording its exit, or
// dead.
func (s *Supervisor) adoptUnsettled(i *instance) {
	i.stopTimers()
	i.phase = phaseLaunching
	id, epoch, r := i.id, i.epoch, s.runOf(i)

	go func() {
		if r.Await() {
			s.report(id, epoch, func(i *instance) {
				i.process, i.shim = r.Process, r.Shim
				s.running(i)
			})
			return
		}

		if r.Process.PID == 0 { // the launch was interrupted before there was a process
			s.report(id, epoch, func(i *instance) { s.beginLaunch(i, "") })
			return
		}

		s.settle(id, epoch, r, 0)
	}()
}

// discard removes an instance from a previous boot or with a corrupt record, and reports it as gone. i is nil if the
// record could not be read at all.
func (s *Supervisor) discard(id InstanceID, directory string, i *instance) {
	r := backend.Run{Directory: directory, Process: backend.LoadProcess(filepath.Join(directory, shim.FileRun)),
		Shim: backend.LoadProcess(filepath.Join(directory, shim.FileShim)), Groups: s.options.Groups}
	gone := &runnerpb.Instance{Id: id.Message(), State: runnerpb.InstanceState_INSTANCE_GONE,
		ExitCode: shim.UnknownCode, Reason: "the host was restarted"}

	var spec *workload.Spec
	if i != nil {
		gone.Key, r.Group, spec = i.key, i.group, i.spec
	}

	if r.Process.Alive() { // the record is corrupt, but the workload still runs
		gone.Reason = "stopped because its record on this host was corrupt"
		s.tellOrphan(fmt.Sprintf("%s (process %d) had a corrupt record, and has been stopped", id, r.Process.PID))
		r.Kill()
	}

	s.dispose(id, gone.Key, spec, r)
	s.announceGone(gone)
}

// graceOf returns the instance's default stop grace period.
func graceOf(i *instance) time.Duration {
	if i.spec != nil && i.spec.StopGraceSeconds > 0 {
		return time.Duration(i.spec.StopGraceSeconds) * time.Second
	}
	return graceDefault
}
