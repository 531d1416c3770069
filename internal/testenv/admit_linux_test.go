package testenv

import (
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

func TestSlotsAdmitEveryLoadWithinTheLimit(t *testing.T) {
	s := slots{prefix: t.TempDir() + "/", count: 3}
	var used atomic.Int64
	var all sync.WaitGroup
	for _, load := range []Load{Heavy, Heavy, Light, Exclusive, Light} {
		all.Go(func() {
			release, err := s.take(load)
			if err != nil {
				t.Error(err)
				return
			}
			defer release()

			share := min(int64(load), 3)
			if total := used.Add(share); total > 3 {
				t.Errorf("%d of 3 slots are in use", total)
			}
			time.Sleep(20 * time.Millisecond)
			used.Add(-share)
		})
	}
	all.Wait()
}

func TestAdmissionCoversOnlyATestAndItsSubtests(t *testing.T) {
	t.Setenv(AdmittedVariable, "")
	admitted.Store("TestA/b", true)
	defer admitted.Delete("TestA/b")

	for name, want := range map[string]bool{"TestA/b": true, "TestA/b/c": true, "TestA/bc": false, "TestA": false} {
		if isAdmitted(name) != want {
			t.Errorf("%s is admitted: %t", name, !want)
		}
	}
}
