package sim

import (
	"testing"
	"time"

	"colloid.net/internal/workload"
)

func TestUpdate_OnALoneHostWaitsOnlyIfItsVolumesChange(t *testing.T) {
	t.Parallel()
	addVolume := func(w *workload.Spec) { w.Volumes = append(w.Volumes, workload.Volume{Name: "e", MountPath: "/more"}) }
	for name, c := range map[string]struct {
		hosts int
		edit  func(*workload.Spec)
		waits bool
	}{
		"the same volumes": {hosts: 1, edit: withVolume},
		"another volume":   {hosts: 1, edit: addVolume, waits: true},
		"two hosts":        {hosts: 2, edit: withVolume, waits: true},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t, c.hosts, Machine{})
			s.release("stateful.db", "/bin/a", 30*time.Second, withVolume)
			s.release("stateful.db", "/bin/b", 800*time.Millisecond, withVolume, c.edit)
			if isUntouched := s.serves("stateful.db", "/bin/a"); isUntouched != c.waits {
				t.Errorf("the old revision still serves: %v, want %v", isUntouched, c.waits)
			}

			s.pass(30 * time.Second)
			s.expectImages("stateful.db", "/bin/b")
		})
	}
}

// serves reports whether an instance of a workload is ready with an image.
func (s site) serves(key, image string) bool {
	for _, n := range s.hosts(key) {
		for _, i := range n.host.sorted() {
			if i.key == key && i.runs.Image == image {
				return true
			}
		}
	}
	return false
}

func TestDependencies_AProbationIsAwaitedOnlyIfItCanTakeTheDependencyBack(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		key, image string
		edits      []func(*workload.Spec)
		// Whether the dependant has been updated during the probation, and after it.
		early, late bool
	}{
		"writes data":         {"stateful.db", "/bin/b", []func(*workload.Spec){withVolume}, true, true},
		"is never ready":      {"stateful.db", imageHangs, []func(*workload.Spec){withVolume}, false, false},
		"asks for a rollback": {"stateful.db", "/bin/b", []func(*workload.Spec){withVolume, withRollback}, false, true},
		"has no data":         {"spread.db", "/bin/b", nil, false, true},
	} {
		t.Run(name, func(t *testing.T) {
			inEachCluster(t, func(s site) {
				d := workload.Dependency{Name: "db"}
				s.release(c.key, "/bin/a", 0, c.edits...)
				s.release("spread.app", "/bin/a", 30*time.Second, dependingOn(d))

				register, _ := s.first().cell.Store().Get([]byte(c.key))
				d.Outdated = register.DotDigest()
				s.release(c.key, c.image, 0, c.edits...)
				s.release("spread.app", "/bin/b", 8*time.Second, dependingOn(d))
				if got := s.serves("spread.app", "/bin/b"); got != c.early {
					s.t.Errorf("updated during the probation: %v, want %v", got, c.early)
				}

				s.pass(30 * time.Second)
				if got := s.serves("spread.app", "/bin/b"); got != c.late {
					s.t.Errorf("updated after the probation: %v, want %v", got, c.late)
				}
			})
		})
	}
}
