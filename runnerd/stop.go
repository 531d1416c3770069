package runnerd

import (
	"errors"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/runnerd/procfs"
	"colloid.net/runnerd/shim"
)

// stopDenied stops an instance that host policy or its backend has refused, and then reports it as denied.
func (s *Supervisor) stopDenied(i *instance, grace time.Duration, refusal error) {
	s.stop(i, grace, "", refusal.Error())
}

// stop stops an instance permanently. It is then recorded as denied if denied is set, and removed otherwise. A second
// stop with no grace period kills it immediately.
func (s *Supervisor) stop(i *instance, grace time.Duration, reason, denied string) {
	switch i.phase {
	case phaseDenied:
		s.dropDenial(i.id)
		s.forget(i)
		return
	case phaseStopping:
		if i.withdrawn != nil {
			close(i.withdrawn)
			i.withdrawn = nil
			i.dirty = true
		}
		if grace == 0 && i.forceStop != nil {
			close(i.forceStop)
			i.forceStop = nil
		}
		if denied == "" {
			i.denied = "" // meshd has since asked to remove it
		}
		return
	}

	if denied != "" {
		reason = denied
	}

	i.denied = denied
	s.prefetch.Cancel(i.id)
	launching := i.phase == phaseLaunching

	// meshd announces its own stops before it sends them, but learns of a shutdown only from the new phase.
	var withdrawn chan struct{}
	isServing := i.phase == phaseRunning && i.ready == readinessReady
	if s.releasing && s.session != nil && isServing {
		withdrawn = make(chan struct{})
	}
	i.withdrawn = withdrawn

	// A process must have accepted the connections that were relayed to it before it closes its port.
	var relayWait time.Duration
	if grace > 0 && i.ready == readinessReady && len(i.ownPorts) > 0 {
		relayWait = workload.WithdrawalWait
	}

	_ = i.shim.Signal(shim.SignalStopping) // an instance that is not running has none
	s.enter(i, phaseStopping, reason)
	forceStop := make(chan struct{})
	i.forceStop = forceStop
	id, epoch, r, over := i.id, i.epoch, s.runOf(i), i.launchOver

	// The directory passes to the clean-up. An instance that never had it has never started anything.
	key, spec, hasFiles := i.key, i.spec, i.ownsDirectory
	i.ownsDirectory = false

	go func() {
		if !hasFiles {
			s.report(id, epoch, func(i *instance) { s.stopEnded(i, nil) })
			return
		}

		// A launch in progress may still start a process, which would otherwise escape the stop.
		if launching {
			if over != nil {
				<-over
			}
			r.Await()
		}

		time.Sleep(relayWait)
		if withdrawn != nil {
			select {
			case <-withdrawn:
			case <-time.After(workload.WithdrawalMax):
			}
		}

		r.End(grace, forceStop)
		exitCode, done := s.dispose(id, key, spec, r)
		s.awaitCleanup(done)
		s.report(id, epoch, func(i *instance) { s.stopEnded(i, exitCode) })
	}()
}

// resumeStop continues a stop that a previous runnerd began, and that only the shim has recorded.
func (s *Supervisor) resumeStop(i *instance) { s.stop(i, graceOf(i), "stopped on request", "") }

// stopEnded completes a stop. The instance is removed, or stays as a denial if host policy has stopped it.
func (s *Supervisor) stopEnded(i *instance, exitCode <-chan int) {
	select {
	case i.exitCode = <-exitCode:
	default:
		if i.process.PID > 0 {
			i.exitCode = shim.UnknownCode
		}
	}

	if i.denied == "" {
		s.forget(i)
		return
	}

	reason := i.denied
	i.denied, i.group, i.process = "", "", procfs.Process{}
	s.deny(i, errors.New(reason))
}
