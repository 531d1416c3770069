package runnerd

import (
	"fmt"
	"log/slog"
	"time"

	"colloid.net/workload"
)

// watchLiveness starts or stops the timer that restarts an instance whose health check keeps failing.
func (s *Supervisor) watchLiveness(i *instance) {
	if i.timer != nil {
		i.timer.Stop()
		i.timer = nil
	}
	if i.ready != readinessFailed || i.spec.Restart == workload.RestartNever {
		return
	}
	id, epoch, limit := i.id, i.epoch, s.options.Timing.Liveness
	i.timer = time.AfterFunc(limit, func() {
		s.report(id, epoch, func(i *instance) { s.giveUp(i, limit) })
	})
}

// giveUp kills a hung instance. The process watcher then handles the exit.
func (s *Supervisor) giveUp(i *instance, after time.Duration) {
	if i.phase != phaseRunning || i.ready != readinessFailed || i.hung != "" {
		return
	}
	i.hung = fmt.Sprintf("ended because its health check failed for %v: %s", after, i.reason)
	slog.Warn("restarting unhealthy instance", "instance", i.id, "workload", i.key, "reason", i.hung)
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
