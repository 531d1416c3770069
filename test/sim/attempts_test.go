package sim

import (
	"slices"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/meshd/store/schema"
)

func everyTenMinutes(w *workload.Spec) { w.Schedule = "*/10 * * * *" }
func noFailover(w *workload.Spec)      { w.NoFailover = true }
func onEveryCell(w *workload.Spec)     { w.EveryCell = true }

func TestAttempts_JobWaitsForItsCell(t *testing.T) {
	t.Parallel()
	inEachCluster(t, func(s site) {
		s.release("job.migrate", "/bin/a", 15*time.Second, asJob)
		s.hosts("job.migrate")[0].PowerOff()
		s.pass(110 * time.Second)
		s.expectTotals(1, 0)
		s.await("job.migrate", 1, 30*time.Second)
	})
}

// The copy finds the original's lock, and exits with code 0.
func TestAttempts_EndOfACopyStopsNothing(t *testing.T) {
	t.Parallel()
	for key, kind := range map[string]func(*workload.Spec){"job.migrate": asJob, "spread.migrate": onFailure} {
		t.Run(key, func(t *testing.T) {
			inEachCluster(t, func(s site) {
				s.release(key, "/bin/a", 15*time.Second, kind)
				original := s.hosts(key)[0]
				mend := s.cutOff(original)
				s.await(key, 2, 3*time.Minute)
				for _, n := range s.hosts(key) {
					if n != original {
						n.host.ended(n.host.slots[slotName{key, 0}], 0, 0)
					}
				}

				mend()
				s.pass(time.Minute)
				s.expectImages(key, "/bin/a")
				s.expectState(key, "ok")

				s.finish(key, 1)
				s.pass(5 * time.Second)
				s.expectState(key, "failed")
			})
		})
	}
}

func TestAttempts_PinnedRunStartsOnceInAPartition(t *testing.T) {
	t.Parallel()
	for cutOff := range 3 {
		inEachCluster(t, func(s site) {
			s.release("job.bill", imageQuits, 15*time.Second, asJob, everyTenMinutes, noFailover)
			mend := s.cutOff(s.nodes[cutOff])
			s.pass(5 * time.Minute)
			mend()
			s.pass(2 * time.Minute)
			s.expectTotals(1, 0)
		})
	}
}

func TestAttempts_PinnedRunIsNotRepeatedAfterAReboot(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3, Machine{})
	s.release("job.bill", "/bin/a", 30*time.Second, asJob, noFailover)
	host := s.hosts("job.bill")[0]
	host.PowerOff()
	host.Boot()
	s.pass(time.Minute)
	s.expectTotals(1, 0)
	s.expectState("job.bill", "failed")

	host.PowerOff()
	s.pass(time.Minute)
	s.Apply(Fault{Verb: Forget, Node: s.first().Index, Other: host.Index})
	s.pass(5 * time.Minute)
	s.expectTotals(1, 0)
}

func TestAttempts_StartedScheduleWaitsForItsNextTime(t *testing.T) {
	t.Parallel()
	for _, stopped := range []time.Duration{time.Minute, 10 * time.Minute} {
		inEachCluster(t, func(s site) {
			s.release("job.bill", "/bin/a", 0, asJob, everyTenMinutes)
			s.await("job.bill", 1, 10*time.Minute)
			s.release("job.bill", "/bin/a", stopped, asJob, everyTenMinutes, func(w *workload.Spec) { w.Replicas = 0 })
			s.release("job.bill", "/bin/a", time.Minute, asJob, everyTenMinutes)
			s.expectTotals(1, 1)
			s.await("job.bill", 1, 10*time.Minute)
		})
	}
}

func TestAttempts_ScheduledRunOutlastsADeploy(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	stateless := func(*workload.Spec) {}
	stateful := func(w *workload.Spec) {
		withVolume(w)
		w.Stateful = true
	}

	for _, data := range []func(*workload.Spec){stateless, stateful} {
		inEachCluster(t, func(s site) {
			s.release("job.bill", "/bin/a", 0, asJob, everyTenMinutes, data)
			s.await("job.bill", 1, 10*time.Minute)
			s.release("job.bill", "/bin/b", 11*time.Minute, asJob, everyTenMinutes, data)
			s.expectImages("job.bill", "/bin/a")

			s.finish("job.bill", 0)
			s.pass(30 * time.Second)
			s.expectImages("job.bill", "/bin/b")
		})
	}
}

func TestFailover_IsAsFastForAServiceThatMayFinish(t *testing.T) {
	t.Parallel()
	failovers := func(edits ...func(*workload.Spec)) (times []time.Duration) {
		inEachCluster(t, func(s site) {
			s.release("spread.web", "/bin/a", 30*time.Second, edits...)
			s.hosts("spread.web")[0].PowerOff()
			isBack := func() bool { return len(s.hosts("spread.web")) == 1 }
			times = append(times, until(s.t, s.World, 3*time.Minute, "the failover", isBack))
		})
		return times
	}

	got, want := failovers(onFailure), failovers()
	t.Logf("on-failure: %v, always: %v", got, want)
	if !slices.EqualFunc(got, want, func(got, want time.Duration) bool { return got <= want+time.Second }) {
		t.Error("the restart policy delays the failover")
	}
}

func TestRename_OldWorkloadLeavesTheVolumeFirst(t *testing.T) {
	t.Parallel()
	inEachCluster(t, func(s site) {
		shared := func(w *workload.Spec) { w.Group = "data" }
		s.release("stateful.old", imageLingers, 30*time.Second, withVolume, shared)

		// The deletion may arrive after the new workload.
		s.release("stateful.new", "/bin/a", 300*time.Millisecond, withVolume, shared)
		s.Apply(Fault{Verb: Delete, Key: "stateful.old"})
		s.await("stateful.new", 1, time.Minute)
		s.expectImages("stateful.old")
	})
}

func TestAgent_StopsLastOnADrainedCell(t *testing.T) {
	t.Parallel()
	inEachCluster(t, func(s site) {
		s.release("spread.agent", "/bin/a", 0, onEveryCell)
		s.release("spread.web", imageLingers, 15*time.Second)
		host := s.hosts("spread.web")[0]
		s.first().Drain(host, true)
		s.await("spread.agent", 2, time.Minute)
		if left := host.Running(); len(left) > 0 {
			s.t.Fatalf("the agent has stopped before %v", left)
		}
	})
}

func TestAgent_StopsLastWhenItsConstraintChanges(t *testing.T) {
	t.Parallel()
	inEachCluster(t, func(s site) {
		s.nodes[1].host.StartDelay = 20 * time.Second
		for _, host := range []string{"n0", "n1"} {
			s.release("spread.agent", "/bin/a", 15*time.Second, onEveryCell, func(w *workload.Spec) {
				w.Constraints = []workload.Constraint{{Label: "hostname", Value: host}}
			})
		}

		s.expectTotals(2, 0)
		s.pass(15 * time.Second)
		s.expectTotals(2, 1)
	})
}

func TestAttempts_RunWithoutFailoverLeavesACellThatCannotTakeIt(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3, Machine{})
	jobs := []string{"a", "b", "c", "d"}
	s.release("spread.web", "/bin/a", 15*time.Second, func(w *workload.Spec) {
		w.Replicas = 2
		w.Avoid = jobs
	})
	for _, name := range jobs {
		s.release("job."+name, "/bin/a", 0, asJob, everyTenMinutes, noFailover)
	}

	s.pass(11 * time.Minute)
	s.expectTotals(2+len(jobs), 0)
}

func TestAttempts_ScheduledRunAvoidsAFullDisk(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	s := newSite(t, 3, Machine{})
	fill := func(n *Node) {
		n.host.Flags |= schema.FlagDiskFull
		n.host.greet()
	}
	nextRun := func() *Node {
		s.await("job.bill", 1, 11*time.Minute)
		host := s.hosts("job.bill")[0]
		s.finish("job.bill", 0)
		s.pass(30 * time.Second)
		return host
	}

	s.release("spread.web", "/bin/a", 30*time.Second)
	serving := s.hosts("spread.web")
	s.release("job.bill", "/bin/a", 0, asJob, everyTenMinutes)

	for range s.nodes {
		host := nextRun()
		if host.host.Flags&schema.FlagDiskFull != 0 {
			t.Fatalf("the job ran on a full disk, although another cell has space: %s", s.describe())
		}
		if !slices.Equal(s.hosts("spread.web"), serving) {
			t.Fatalf("a full disk has moved a service that works: %s", s.describe())
		}
		fill(host)
	}

	// A job may need no space, or even free some, so it runs when every disk is full.
	nextRun()
}
