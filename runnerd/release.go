package runnerd

import (
	"path/filepath"
	"time"

	"colloid.net/internal/audit"
)

// releaseHost stops all instances gracefully and waits for them. meshd stays connected meanwhile, so it withdraws their
// endpoints. Its start commands are ignored and not denied, because the host accepts them again after its restart.
func (s *Supervisor) releaseHost() {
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
					id, key := i.id, i.key
					s.writer.Put(filepath.Join(admittedDirName, id.String()), func() error {
						return rememberAdmitted(s.options.Directory, id, key)
					})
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
