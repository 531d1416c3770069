package runnerd

import (
	"context"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/workload"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd/backend"
	"colloid.net/runnerd/backend/module"
	"colloid.net/runnerd/backend/oci"
	"colloid.net/runnerd/health"
	"colloid.net/runnerd/policy"
	"colloid.net/runnerd/procfs"
	"colloid.net/runnerd/shim"
)

// running puts an instance into phaseRunning, and starts watching its process, shim and health. For an instance that is
// already running, it starts the watches again.
func (s *Supervisor) running(i *instance) {
	// A ready instance stays ready when it is adopted, or when its watches start again.
	wasReady := i.ready == readinessReady && i.phase == phaseRunning
	i.stopTimers()
	i.phase = phaseRunning
	i.dirty = true
	i.reason = ""
	i.launchError = ""
	i.startedUnix = uint64(i.process.StartTime().Unix())
	s.clientOf(i).phaseChanged()
	if !wasReady {
		i.ready = readinessUnknown
	}
	if ipv4, ipv6, ok := oci.Addresses(i.directory); ok {
		i.ownAddress, i.ownAddressIPv6 = ipv4, ipv6
		i.imagePorts = oci.ExposedPorts(i.directory)
	}

	s.write(i)
	ctx, cancel := context.WithCancel(context.Background())
	i.cancel = cancel
	if i.moved {
		// The host's address changed before the process was ready, so it may wait forever for the old one. The liveness
		// timer restarts it with the new address, if its restart policy allows, unless a health check passes first.
		i.ready = readinessFailed
		s.watchLiveness(i)
	}

	i.moved = false
	s.watch(ctx, i)
	s.watchHealth(ctx, i, wasReady)
	s.updateFiles(i)
}

// runOf copies the fields with which another goroutine can wait for an instance's run, or end it.
func (s *Supervisor) runOf(i *instance) backend.Run {
	r := backend.Run{
		Directory: i.directory, Process: i.process, Shim: i.shim, Groups: s.options.Groups, Group: i.group,
		Release: s.release, StopSignal: stopSignal(i),
	}

	// Only a run that can finish for good needs its volume flushed; see settle.
	if i.spec != nil && i.spec.IsSync() && i.spec.Restart != workload.RestartAlways {
		r.SyncVolume = i.spec.VolumeGroup(i.key, i.id.Slot)
	}

	return r
}

// watch follows the exit of the process, its shim and a job's time limit, until ctx is cancelled.
func (s *Supervisor) watch(ctx context.Context, i *instance) {
	id, epoch, r := i.id, i.epoch, s.runOf(i)
	isJob := i.spec.Job
	go func() {
		if !r.Process.Wait(-1, ctx.Done()) {
			return
		}

		// The exit code comes through the disk. Clients must not be sent to a dead process while that is slow.
		late := time.AfterFunc(exitReportDelay, func() { s.report(id, epoch, s.withdrawExited) })
		defer late.Stop()
		age := r.Process.Age()

		// A service can move to another host without its exit code. A job that has succeeded would fail, or run again.
		if isJob {
			r.AwaitDisk()
			if ctx.Err() != nil {
				return
			}
		}

		s.settle(id, epoch, r, age)
	}()

	go s.watchShim(ctx, id, epoch, r)
	i.afterTimeout(ctx, func() {
		s.report(id, epoch, func(i *instance) { s.forceRestart(i, i.timeOut()) })
	})
}

// exitReportDelay is how long an instance whose process has exited can still count as ready.
const exitReportDelay = 2 * time.Second

func (s *Supervisor) withdrawExited(i *instance) {
	if i.ready == readinessReady && !i.spec.Job {
		i.ready, i.reason, i.dirty = readinessFailed, "has exited, and its host is still cleaning up", true
	}
}

// settle waits for the end of a run that lasted for age, and passes the result to the supervisor goroutine.
func (s *Supervisor) settle(id InstanceID, epoch int, r backend.Run, age time.Duration) {
	code, reason := r.Settle()
	isInterrupted, isStopped := r.WasInterrupted(), shim.IsStopping(r.Directory)

	// The cluster remembers for good that a run has finished, so its output must not be lost with this host.
	if code == 0 && r.SyncVolume != "" {
		if err := backend.FlushVolume(filepath.Join(s.options.Directory, "../mountd"), r.SyncVolume); err != nil {
			code, reason = shim.UnknownCode, "exited, but its volume could not be flushed: "+err.Error()
		}
	}

	s.report(id, epoch, func(i *instance) {
		if isStopped {
			s.resumeStop(i)
			return
		}

		// A run that the host has interrupted has not finished, even if it exited with code 0; see isFinal.
		if isInterrupted && i.forcedReason == "" {
			i.forcedReason = "stopped by its host (" + reason + ")"
		}
		s.ended(i, code, i.explainExit(r.Hits, code, reason), age)
	})
}

// watchShim replaces a shim that was killed while its workload is running.
func (s *Supervisor) watchShim(ctx context.Context, id InstanceID, epoch int, r backend.Run) {
	for {
		if !r.Shim.Wait(-1, ctx.Done()) {
			return
		}

		backend.ReapShim(r.Shim)
		if !r.Process.Alive() {
			return // the shim has exited after its workload, as it should
		}

		config := &shim.Config{
			Directory: r.Directory, Watch: true, Root: r.Process, Session: r.Process.PID, Cgroup: r.GroupPath(),
		}
		s.configureLog(id, config)

		started, err := shim.Launch(config, nil)
		if err != nil {
			s.failures.Post("an instance has lost the shim that collects its output, and cannot get another: "+err.Error(),
				"Free some memory or disk space on that host. Colloid keeps trying.")
			backend.ReapShim(started.Shim)
			select {
			case <-ctx.Done():
				return
			case <-time.After(time.Second):
			}
			continue
		}

		slog.Warn("replaced a killed shim", "instance", id)
		r.Shim = started.Shim
		s.report(id, epoch, func(i *instance) { i.shim = started.Shim })
	}
}

// configureLog sets how a replacement shim logs. It must not be called on the supervisor goroutine.
func (s *Supervisor) configureLog(id InstanceID, config *shim.Config) {
	config.LogRate = policy.LogRateDefault
	s.do(func() {
		config.LogRate = s.policy.LogRate
		i := s.instances[id]
		config.Journal = journalFields(s.policy, i)
		config.DiscardsOutput = i != nil && i.spec.DiscardsOutput
	})
}

// watchHealth runs the instance's health check until ctx is cancelled. wasReady keeps a ready instance in service
// while its checks begin again.
func (s *Supervisor) watchHealth(ctx context.Context, i *instance, wasReady bool) {
	id, epoch, address := i.id, i.epoch, i.address
	if i.ownAddress.IsValid() {
		address = i.ownAddress
	}

	process := i.process
	check := health.Check{
		Spec:    oci.WithImageHealth(i.spec, i.directory),
		Address: address, Own: i.ownAddress.IsValid(), Ready: wasReady,
		RoutePorts: i.routePorts, Sockets: i.sockets(s.runOf(i)),
		Changed: func(ready bool, reason string) {
			// The check goes on until the exit is settled, and without a probe it passes by the mere passing of time.
			if ready && process.HasEnded() {
				return
			}
			s.report(id, epoch, func(i *instance) { s.healthChanged(i, ready, reason) })
		},
		Failing: func(reason string) {
			s.report(id, epoch, func(i *instance) { s.healthFails(i, reason) })
		},
	}
	if i.spec.HasAutoPorts() {
		i.checkOwnPorts(&check)
	}

	i.imageStartTime = oci.ImageStartTime(i.spec, check.Spec)
	if i.spec.Runtime == workload.RuntimeWasm {
		check.Loaded = module.Ready(s.options.Directory, id, i.process)
	}

	if check.Spec.Health.Kind == workload.HealthExec {
		permit, err := permitOf(s.policy, i.spec)
		if err != nil {
			return // the check's command needs a permit, and enforcePolicy stops an instance that has none
		}
		check.Execute = s.newProbe(i, permit, check.Spec.Health.Command)
	}

	if len(i.spec.Volumes) > 0 {
		i.considerVolume(&check, filepath.Join(s.options.Directory, "../mountd"))
	}

	go check.Run(ctx)
}

func (i *instance) sockets(r backend.Run) health.Sockets {
	sockets := health.Sockets{Processes: r.Members}
	if i.ownAddress.IsValid() {
		sockets.Namespace = i.process.PID
	}
	return sockets
}

func routePortsOf(m *runnerpb.Start) (ports []uint16) {
	for _, port := range m.RoutePorts[:min(len(m.RoutePorts), workload.IngressMax)] {
		ports = append(ports, uint16(port))
	}
	return ports
}

// followRoutes changes the ports that a starting instance must listen on. One that has been ready keeps its ports, so
// that a wrong route cannot take it out of service.
func (s *Supervisor) followRoutes(i *instance, ports []uint16) {
	isStarting := i.phase == phaseRunning && i.ready == readinessUnknown
	if isStarting && !slices.Equal(i.routePorts, ports) {
		i.routePorts = ports
		s.running(i)
	}
}

// readyFlushTimeout is how long the readiness of an instance waits for its volume.
const readyFlushTimeout = 5 * time.Second

// considerVolume adapts a health check to the instance's synchronous volume, if it has one.
func (i *instance) considerVolume(check *health.Check, mountd string) {
	group := i.spec.VolumeGroup(i.key, i.id.Slot)
	check.Paused = func() bool { return backend.IsVolumePaused(mountd, group) }

	// Entrypoints write configuration files without syncing them. Those must be replicated before clients arrive, or a
	// failover would keep the clients' data and lose the files that are needed to reach it.
	flushOnce := sync.OnceFunc(func() {
		flushed := make(chan struct{})
		go func() {
			defer close(flushed)
			_ = backend.FlushVolume(mountd, group) // the workload meets an error of its volume by itself
		}()

		select {
		case <-flushed:
		case <-time.After(readyFlushTimeout):
		}
	})

	report := check.Changed
	check.Changed = func(ready bool, reason string) {
		if ready && !check.Ready {
			flushOnce()
		}
		report(ready, reason)
	}
}

// healthChanged records the result of the health check. Only a change of readiness restarts the liveness timer, so that
// a varying reason cannot postpone the restart.
func (s *Supervisor) healthChanged(i *instance, ready bool, reason string) {
	next := readinessFailed
	if ready {
		next = readinessReady
	}
	if i.ready == next && i.reason == reason {
		return
	}

	changed := i.ready != next
	switch {
	case !ready:
		slog.Warn("instance unready", "instance", i.id, "workload", i.key, "reason", reason)
	case i.reason != "": // a failure was logged before
		slog.Info("instance ready", "instance", i.id, "workload", i.key)
	}

	i.ready, i.reason, i.dirty = next, reason, true
	if changed {
		s.watchLiveness(i)
	}

	s.write(i)
}

// healthFails records why an instance is not ready. The check rate-limits these calls, because each change is gossiped
// to all cells.
func (s *Supervisor) healthFails(i *instance, reason string) {
	if i.reason == reason {
		return
	}
	slog.Info("instance not ready", "instance", i.id, "workload", i.key, "reason", reason)
	i.reason, i.dirty = reason, true
}

// ended applies the restart policy after a workload has exited with code, or has failed to start. ran is the duration of
// the run.
func (s *Supervisor) ended(i *instance, code int, reason string, ran time.Duration) {
	i.exitCode = code
	i.process = procfs.Process{}
	i.group = ""
	isForced := i.forcedReason != "" // Colloid or the host has stopped it, which explains the exit better than its code
	if isForced {
		reason = i.forcedReason
		i.forcedReason = ""
	}

	if code != 0 && !isForced {
		reason += i.likelyCauses()
	}

	// A restart would go on filling the disk, and only an operator knows which files may go.
	if i.fillsDisk {
		i.exitCode = workload.ExitFilledDisk
		s.enter(i, phaseExited, reason)
		return
	}

	// Only the program's own failures count. A launch that fails says more about the host.
	isLimited := i.spec.RestartLimit > 0 || i.runsOnce
	if code > 0 && !isForced && isLimited {
		i.failures++
	}

	givesUp := i.failures > uint32(i.spec.RestartLimit)
	if givesUp && i.runsOnce {
		reason = "gave up, because it has no restart policy and has never worked: " + reason
	} else if givesUp {
		reason = fmt.Sprintf("gave up after %d runs: %s", i.failures, reason)
	}

	// A job that has timed out is not retried, because that could hold up the next scheduled run for good.
	hasTimedOut := i.hasTimedOut
	i.hasTimedOut = false
	if hasTimedOut {
		i.exitCode = workload.ExitTimedOut
	}

	if givesUp || hasTimedOut || isFinal(i.spec, code, isForced) {
		if isForced && i.exitCode == 0 {
			i.exitCode = 128 + int(unix.SIGTERM) // as if the signal had killed it, because 0 would mean that the job completed
		}
		s.enter(i, phaseExited, reason)
		return
	}

	if isForced {
		i.exitCode = shim.UnknownCode // it says nothing about the program, and must not fail an update
	}

	timing := &s.options.Timing
	isRoutine := i.spec.DockerCompatible && !isForced && ran >= dockerBackoffReset
	if ran >= timing.BackoffReset || isRoutine {
		i.delay = 0 // it ran for long, so this is no crash loop and the backoff starts over
	}

	i.delay = NextDelay(i.delay, *timing)
	i.restarts++
	i.next = procfs.BootTime() + i.delay
	s.waitForNext(i, reason)
}

// likelyCauses names what a failed container would have had under Docker. Each cause begins with a separator.
func (i *instance) likelyCauses() (text string) {
	if dropped := i.spec.Container.Dropped; len(dropped) > 0 {
		text += "; it runs without " + strings.Join(dropped, ", ") + ", which Colloid never grants"
	}
	if i.hasRootPath {
		text += "; it cannot use mounted files that belong to the host's root, and `colloid up` prints the remedy"
	}
	return text
}

// isFinal reports whether an instance stays stopped after an exit. One that Colloid or the host has forced to exit has
// not finished, so only a job that must never run twice stays stopped then.
func isFinal(spec *workload.Spec, code int, isForced bool) bool {
	switch spec.Restart {
	case workload.RestartNever:
		return spec.Job || !isForced
	case workload.RestartOnFailure:
		return code == 0 && !isForced
	}
	return false
}

// NextDelay returns the restart delay that follows the given one. Pass 0 for the first.
func NextDelay(delay time.Duration, timing Timing) time.Duration {
	timing.complete()
	if delay == 0 {
		return timing.BackoffFirst
	}
	return min(delay*backoffNumerator/backoffDenominator, timing.BackoffMax)
}

// waitForNext launches again when the back-off is over.
func (s *Supervisor) waitForNext(i *instance, reason string) {
	s.enter(i, phaseWaiting, reason)
	id, epoch := i.id, i.epoch
	i.timer = time.AfterFunc(max(0, i.next-procfs.BootTime()), func() {
		s.report(id, epoch, func(i *instance) { s.beginLaunch(i, reason) })
	})
}

// setRunsOnce follows a change of runnerpb.Start.RunsOnce. An instance that has given up meanwhile gets its restarts.
func (s *Supervisor) setRunsOnce(i *instance, runsOnce bool) {
	if i.runsOnce == runsOnce {
		return
	}

	i.runsOnce = runsOnce
	s.write(i)
	if !runsOnce {
		s.resetBackoff(i)
	}
}

// resetBackoff launches a waiting instance now, and gives its next exit the shortest delay. A service with a restart limit gets
// all its restarts again, even if it has given up.
func (s *Supervisor) resetBackoff(i *instance) {
	i.delay = 0
	if !i.spec.Job && i.failures > 0 {
		i.failures = 0
		s.write(i)
	}

	hasGivenUp := i.phase == phaseExited && i.spec.GivesUp(int32(i.exitCode))
	if hasGivenUp {
		i.restarts++
		i.reason = "starting again, because a service that it needs has returned"
	}

	if i.phase == phaseWaiting || hasGivenUp {
		i.next = procfs.BootTime()
		s.waitForNext(i, i.reason)
	}
}
