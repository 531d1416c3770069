package sim

import (
	"slices"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

func needs400MiB(w *workload.Spec) { w.MemoryMiB = 400 }

func TestFailover_EndedJobNeedsNoRoom(t *testing.T) {
	t.Parallel()
	inEachClusterWith(t, Options{}, Machine{Memory: 1024}, func(s site) {
		shared := func(w *workload.Spec) {
			withVolume(w)
			w.Stateful = true
			w.Group = "data"
		}

		s.release("stateful.db", "/bin/a", 0, shared, needs400MiB)
		s.release("job.seed", imageQuits, time.Minute, asJob, shared, needs400MiB)
		s.release("spread.web", "/bin/a", time.Minute, threeReplicas, needs400MiB)
		s.expectState("job.seed", "ended")

		s.hosts("stateful.db")[0].PowerOff()
		s.await("stateful.db", 1, 5*time.Minute)
	})
}

func TestDrain_ReplicasWithVolumesSpreadOutAgain(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	inEachCluster(t, func(s site) {
		s.release("stateful.db", "/bin/a", time.Minute, withVolume, threeReplicas)
		for _, n := range s.nodes[:3] {
			for _, drained := range []bool{true, false} {
				s.first().Drain(n, drained)
				s.pass(time.Minute)
			}
		}

		if !slices.Equal(s.hosts("stateful.db"), s.nodes[:3]) {
			s.t.Fatal(s.describe())
		}
	})
}

func TestUpdate_LeavesAHostThatCannotLaunchIt(t *testing.T) {
	t.Parallel()
	inEachCluster(t, func(s site) {
		s.release("spread.web", "/bin/a", 15*time.Second)
		s.hosts("spread.web")[0].host.CannotLaunch = true
		s.release("spread.web", "/bin/b", time.Minute)
		s.expectImages("spread.web", "/bin/b")
		s.expectState("spread.web", "ok")

		for _, n := range s.nodes {
			n.host.CannotLaunch = true
		}
		s.release("spread.web", "/bin/c", time.Minute)
		s.expectImages("spread.web", "/bin/b")
		s.expectState("spread.web", "stalled")
	})
}

func TestStatus_WarnsOfAServiceThatCannotFailOver(t *testing.T) {
	t.Parallel()
	s := newSite(t, 2, Machine{Memory: 700})
	expectWarning := func(want bool) {
		t.Helper()
		status := statusOf(t, s.first())
		if status.HasAlarm(api.AlarmWorkloadNoFailover) != want {
			t.Fatalf("want a warning: %t, got %+v", want, status.Alarms)
		}
	}

	s.release("spread.a", "/bin/a", 15*time.Second, needs400MiB)
	expectWarning(false)

	s.release("spread.b", "/bin/a", 15*time.Second, needs400MiB, noFailover)
	expectWarning(true)

	s.release("spread.a", "/bin/a", 15*time.Second, needs400MiB, noFailover)
	expectWarning(false)
}
