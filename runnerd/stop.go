package runnerd

import (
	"errors"
	"time"

	"colloid.net/runnerd/backend"
	"colloid.net/runnerd/procfs"
)

// stop ends an instance for good. With denied set it is remembered as denied afterwards, else it is
// gone. A second stop without grace hurries the first.
func (s *Supervisor) stop(i *instance, grace time.Duration, reason, denied string) {
	switch i.phase {
	case phaseDenied:
		s.dropDenial(i.id)
		s.forget(i)
		return
	case phaseStopping:
		if grace == 0 && i.hurry != nil {
			close(i.hurry)
			i.hurry = nil
		}
		if denied == "" {
			i.denied = "" // asked for by meshd meanwhile: gone afterwards
		}
		return
	}
	if denied != "" {
		reason = denied
	}
	i.denied = denied
	s.prefetch.Cancel(i.id)
	launching := i.phase == phaseLaunching
	s.enter(i, phaseStopping, reason)
	hurry := make(chan struct{})
	i.hurry = hurry
	id, epoch, r, over := i.id, i.epoch, s.runOf(i), i.launchOver
	go func() {
		if launching {
			if over != nil {
				<-over
			}
			r.Await()
		}
		r.End(grace, hurry)
		s.report(id, epoch, func(i *instance) { s.stopEnded(i) })
	}()
}

func (s *Supervisor) stopEnded(i *instance) {
	if code, _ := backend.ReadExit(i.directory, i.process); i.process.PID > 0 {
		i.exitCode = code
	}
	if i.denied == "" {
		s.forget(i)
		return
	}
	reason := i.denied
	i.denied, i.group, i.process = "", "", procfs.Process{}
	s.deny(i, errors.New(reason))
}
