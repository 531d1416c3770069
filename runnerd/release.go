package runnerd

import (
	"slices"
	"time"

	"colloid.net/internal/audit"
	"colloid.net/internal/workload"
)

// releaseHost stops all instances gracefully and waits for them. meshd stays connected meanwhile, so it withdraws their
// endpoints. Its start commands are ignored and not denied, because the host accepts them again after its restart.
func (s *Supervisor) releaseHost() {
	began := time.Now()
	for remaining := true; remaining; time.Sleep(50 * time.Millisecond) {
		remaining = false
		s.do(func() {
			s.releasing = true
			for _, i := range s.instances {
				switch i.phase {
				case phaseDenied:
					continue
				case phaseStopping:
					// It only has to be waited for.
				default:
					if time.Since(began) < workload.DependantsWait && s.servesDependants(i) {
						break
					}

					s.admitAgain(i)
					s.audit.Record(audit.Source{}, "stop "+i.id.String()+" "+quoteKey(i.key), "the service is stopping")
					s.stop(i, graceOf(i), "the host is shutting down", "")
				}

				remaining = true
			}
		})
	}

	if network := s.options.Network; network != nil {
		_ = network.KeepReserved(nil) // the next runnerd removes what is left
	}

	// The published ports close last, when no instance is left.
	for remaining := true; remaining; time.Sleep(10 * time.Millisecond) {
		remaining = false
		s.do(func() { remaining = !s.publisher.withdraw() })
	}
}

// servesDependants reports whether a ready instance is required by another that still has a process on this host, directly or
// indirectly. A worker needs its queue to hand its jobs back, so the queue stops last. A finished job counts like a ready
// instance, because it may be the only link between an application and its database.
func (s *Supervisor) servesDependants(i *instance) bool {
	isReady := i.phase == phaseRunning && i.ready == readinessReady
	isFinished := i.phase == phaseExited && i.spec != nil
	if !isReady && !isFinished {
		return false
	}

	needed := []*instance{i}
	for n := 0; n < len(needed); n++ {
		_, name, _ := workload.SplitKey(needed[n].key)
		isRequired := func(d workload.Dependency) bool { return d.Name == name && !d.Optional }

		for _, other := range s.instances {
			isDependant := other.spec != nil && other.spec.Project == i.spec.Project && slices.ContainsFunc(other.spec.DependsOn, isRequired)
			if isDependant && !slices.Contains(needed, other) {
				needed = append(needed, other)
			}
		}
	}

	hasProcess := func(other *instance) bool { return other.phase == phaseRunning || other.phase == phaseStopping }
	return slices.ContainsFunc(needed[1:], hasProcess)
}
