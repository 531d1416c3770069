package sim

import (
	"testing"
	"time"

	"colloid.net/internal/workload"
)

// A machine that ran a database on its own joins a cluster, which may use the same name for something else.
func TestSafety_JoiningCellKeepsItsVolumes(t *testing.T) {
	t.Parallel()
	for name, conflict := range map[string]bool{"new name": false, "conflict": true} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t, 5, Machine{})
			if conflict {
				s.apply("stateful.db", func(w *workload.Spec) { w.Image = "/bin/b" })
			}

			alone := s.AddNode()
			alone.Boot()
			s.pass(time.Second)
			s.applyAt(alone, "stateful.db", withVolume)
			s.pass(time.Minute)
			s.rejoin(alone)
			s.pass(time.Minute)
			s.apply("stateful.db", func(w *workload.Spec) { w.Image = "/bin/c"; withVolume(w) })
			s.pass(time.Minute)
			if hosts := s.hosts("stateful.db"); len(hosts) != 1 || hosts[0] != alone {
				t.Errorf("%d replicas are ready; want one, on the machine that has the data", len(hosts))
			}
		})
	}
}
