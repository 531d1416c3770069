package runnerd

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"colloid.net/internal/workload"
)

// watchLiveness starts or stops the timer that restarts an instance whose health check keeps failing.
func (s *Supervisor) watchLiveness(i *instance) {
	if i.timer != nil {
		i.timer.Stop()
		i.timer = nil
	}

	// With the restart policy never, a failing health check only takes the instance out of service. A job serves
	// nobody, and only its time limit stops it.
	if i.ready != readinessFailed || i.spec.Job || i.spec.Restart == workload.RestartNever {
		return
	}

	// Docker restarts no unhealthy container. The cause is usually elsewhere, such as a database that is down.
	if i.spec.DockerCompatible {
		return
	}

	id, epoch, limit := i.id, i.epoch, s.options.Timing.Liveness
	i.timer = time.AfterFunc(limit, func() {
		s.report(id, epoch, func(i *instance) {
			if i.ready == readinessFailed {
				s.forceRestart(i, fmt.Sprintf("stopped because its health check failed for %v: %s", limit, i.reason))
			}
		})
	})
}

// afterTimeout calls f when a job reaches its time limit, unless ctx ends first. The limit counts from the start of the
// process, so that a restart of runnerd does not extend it.
func (i *instance) afterTimeout(ctx context.Context, f func()) {
	if i.spec.TimeoutSeconds == 0 {
		return
	}
	timer := time.AfterFunc(time.Duration(i.spec.TimeoutSeconds)*time.Second-i.process.Age(), f)
	context.AfterFunc(ctx, func() { timer.Stop() })
}

// timeOut notes that a job has reached its time limit, unless it is being stopped already. It returns the reason to stop it.
func (i *instance) timeOut() string {
	i.hasTimedOut = i.phase == phaseRunning && i.forcedReason == ""
	return fmt.Sprintf("stopped at its timeout of %v", time.Duration(i.spec.TimeoutSeconds)*time.Second)
}

// forceRestart stops a running instance, whose exit then counts as a failure with this reason.
func (s *Supervisor) forceRestart(i *instance, reason string) {
	if i.phase != phaseRunning || i.forcedReason != "" {
		return
	}

	i.forcedReason = reason
	slog.Warn("stopping instance", "instance", i.id, "workload", i.key, "reason", reason)
	r, grace := s.runOf(i), graceOf(i)
	process := r.Process

	go func() {
		if process.Alive() {
			_ = process.Signal(r.StopSignal)
			process.Wait(grace, nil)
		}
		if process.Alive() {
			r.Kill()
		}
	}()
}
