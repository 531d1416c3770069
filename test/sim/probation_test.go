package sim

import (
	"slices"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/bpfpb"
	clusternetwork "colloid.net/meshd/network"
	"colloid.net/meshd/workloads/runstate"
)

// inEachCluster runs a test on three cells: alone, beside a dead fourth one, and beside one that is cut off.
func inEachCluster(t *testing.T, test func(s site)) { inEachClusterWith(t, Options{}, Machine{}, test) }

// inEachClusterWith is like inEachCluster with other options and machines.
func inEachClusterWith(t *testing.T, options Options, machine Machine, test func(s site)) {
	t.Run("healthy", func(t *testing.T) {
		options.Cells = 3
		test(newSiteWith(t, options, machine))
	})

	beside := func(name string, fault func(*Node)) {
		t.Run(name, func(t *testing.T) {
			testenv.Full(t)
			options.Cells = 4
			s := newSiteWith(t, options, machine)
			fault(s.nodes[3])
			s.pass(15 * time.Second)
			test(s)
		})
	}

	beside("dead host", (*Node).PowerOff)
	beside("partition", func(n *Node) { n.world.Isolate(n) })
}

// cutOff cuts all links of a machine, and returns a function that mends those to the first three.
func (w *World) cutOff(n *Node) (mend func()) {
	for _, other := range w.nodes {
		if other != n {
			w.Cut(n, other)
			w.Cut(other, n)
		}
	}

	return func() {
		for _, other := range w.nodes[:3] {
			w.Mend(n, other)
			w.Mend(other, n)
		}
	}
}

// release applies a workload with a program, and lets time pass.
func (s site) release(key, image string, d time.Duration, edits ...func(*workload.Spec)) {
	s.t.Helper()
	s.apply(key, func(w *workload.Spec) {
		w.Image = image
		for _, edit := range edits {
			edit(w)
		}
	})
	s.pass(d)
}

// expectState checks a workload's state on the first running cell.
func (s site) expectState(key string, state api.WorkloadState) {
	s.t.Helper()
	if got := s.first().Workload(key); got.State != state {
		s.t.Fatalf("want %s, got %+v", state, got)
	}
}

func withRollback(w *workload.Spec)  { w.Update.AutoRollback = true }
func stopsFirst(w *workload.Spec)    { w.Update.StopFirst = true }
func threeReplicas(w *workload.Spec) { w.Replicas = 3 }
func onFailure(w *workload.Spec)     { w.Restart = workload.RestartOnFailure }
func onHostPort(w *workload.Spec)    { w.Ports = []workload.Port{{Host: 8080, Container: 8080}} }

func TestProbation_ExitWithCodeZeroFailsAnUpdate(t *testing.T) {
	t.Parallel()
	for _, policy := range []workload.RestartPolicy{workload.RestartAlways, workload.RestartOnFailure, workload.RestartNever} {
		inEachCluster(t, func(s site) {
			restart := func(w *workload.Spec) { w.Restart = policy }
			s.release("spread.web", "/bin/a", 15*time.Second, restart, withRollback)
			s.release("spread.web", imageQuits, 15*time.Second, restart, withRollback)
			s.expectState("spread.web", "held")
			s.expectTotals(2, 1)

			s.hosts("spread.web")[0].PowerOff()
			s.pass(time.Minute)
			s.expectImages("spread.web", "/bin/a")
		})
	}
}

func TestProbation_LateCrashReplacesNothing(t *testing.T) {
	t.Parallel()
	inEachCluster(t, func(s site) {
		s.release("spread.web", "/bin/a", 15*time.Second, threeReplicas)
		s.release("spread.web", imageFades, time.Minute, threeReplicas)
		s.expectImages("spread.web", "/bin/a", "/bin/a", "/bin/a")
		s.expectState("spread.web", "stalled")
		s.expectTotals(4, 1)
	})
}

func TestProbation_PredecessorThatStoppedFirstReturns(t *testing.T) {
	t.Parallel()
	for _, image := range []string{imageFades, imageHangs} {
		for _, reason := range []func(*workload.Spec){onHostPort, stopsFirst} {
			inEachCluster(t, func(s site) {
				s.release("spread.web", "/bin/a", 15*time.Second, reason)
				s.release("spread.web", image, 5*time.Second, reason)
				s.expectTotals(2, 1)

				s.pass(130 * time.Second)
				s.expectImages("spread.web", "/bin/a")
				s.expectState("spread.web", "stalled")
				s.expectTotals(3, 2)
			})
		}
	}
}

func TestProbation_OldCodeNeverMeetsNewData(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3, Machine{})
	s.release("stateful.db", "/bin/a", 15*time.Second, withVolume)
	s.release("stateful.db", imageFades, 3*time.Minute, withVolume)
	s.expectState("stateful.db", "stalled")
	s.expectTotals(2, 1)
}

func TestProbation_InterruptionOnlyRestartsIt(t *testing.T) {
	t.Parallel()
	s := newSite(t, 1, Machine{})
	s.release("spread.web", "/bin/a", 15*time.Second)
	s.release("spread.web", "/bin/b", 8*time.Second)

	host := s.nodes[0].host
	host.ended(host.slots[slotName{"spread.web", 0}], runstate.ExitUnknown, time.Second)
	s.pass(10 * time.Second)
	s.expectState("spread.web", "updating")

	s.pass(5 * time.Second)
	s.expectImages("spread.web", "/bin/b")
	s.expectState("spread.web", "ok")
}

func TestProbation_PauseOfTheCellDoesNotCount(t *testing.T) {
	t.Parallel()
	s := newSite(t, 1, Machine{})
	s.release("spread.web", "/bin/a", 15*time.Second)
	s.release("spread.web", "/bin/b", 3*time.Second)

	s.nodes[0].Pause()
	s.pass(time.Minute)
	s.nodes[0].Resume()
	s.pass(time.Second)
	s.expectState("spread.web", "updating")

	s.pass(10 * time.Second)
	s.expectImages("spread.web", "/bin/b")
	s.expectState("spread.web", "ok")
}

func TestProbation_HealthyProgramsMayExit(t *testing.T) {
	t.Parallel()
	s := newSite(t, 1, Machine{})
	for _, image := range []string{imageQuits + "1", imageQuits + "2"} {
		s.release("spread.setup", image, 0, onFailure, withRollback)
		s.release("spread.worker", image, 40*time.Second, withRollback)
		s.expectState("spread.setup", "ended")
		if got := s.first().Workload("spread.worker"); !got.Good || got.Image != image {
			t.Fatalf("%s has not passed: %+v", image, got)
		}
	}
}

func TestProbation_SlowFirstStartRunsOnce(t *testing.T) {
	t.Parallel()
	inEachCluster(t, func(s site) {
		s.release("job.migrate", imageSlow, 0, asJob)
		s.release("spread.web", imageSlow, 150*time.Second)
		s.expectTotals(2, 0)
		s.expectState("spread.web", "stalled")

		s.pass(time.Minute)
		s.expectTotals(2, 0)
		s.expectState("spread.web", "ok")
	})
}

func TestSlowServiceReturnsAfterAFailover(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3, Machine{})
	s.release("spread.web", imageSlow, 4*time.Minute)
	s.hosts("spread.web")[0].PowerOff()

	s.pass(320 * time.Second) // one deadline and one start
	s.expectState("spread.web", "ok")
}

func TestProbation_UndoWaitsForASlowStop(t *testing.T) {
	t.Parallel()
	inEachCluster(t, func(s site) {
		patient := func(w *workload.Spec) { w.StopGraceSeconds = 100 }
		s.release("spread.worker", imageLingers, 15*time.Second, threeReplicas, patient, withRollback)
		s.release("spread.worker", "/bin/b", 40*time.Second, threeReplicas, patient, withRollback)
		s.release("spread.worker", imageLingers, 3*time.Minute, threeReplicas, patient, withRollback)
		s.expectState("spread.worker", "ok")
		s.expectImages("spread.worker", imageLingers, imageLingers, imageLingers)
	})
}

// The application's new revision arrives long before that of its migration.
func TestUpdate_WaitsForTheDependencyThatWasAppliedWithIt(t *testing.T) {
	t.Parallel()
	inEachCluster(t, func(s site) {
		dependency := workload.Dependency{Name: "migrate", Condition: workload.ConditionCompleted}
		depends := func(w *workload.Spec) { w.DependsOn = []workload.Dependency{dependency} }
		s.release("job.migrate", imageQuits, 0, asJob)
		s.release("spread.app", "/bin/a", 20*time.Second, depends)

		register, _ := s.first().cell.Store().Get([]byte("job.migrate"))
		dependency.Outdated = register.DotDigest()
		s.release("spread.app", "/bin/b", 5*time.Second, depends, threeReplicas)
		s.release("job.migrate", imageCrashes, 20*time.Second, asJob)
		s.expectImages("spread.app", "/bin/a")

		s.release("job.migrate", imageQuits+"2", 40*time.Second, asJob)
		s.expectImages("spread.app", "/bin/b", "/bin/b", "/bin/b")
	})
}

func TestUpdate_OldPortStaysPublishedWhileItsRevisionRuns(t *testing.T) {
	t.Parallel()
	inEachClusterWith(t, Scenario{Routing: true}.options(nil), Machine{}, func(s site) {
		s.pass(15 * time.Second)

		release := func(port uint16, startDelay time.Duration, wantOpen bool) {
			s.t.Helper()
			for _, n := range s.nodes[:3] {
				n.host.StartDelay = startDelay
			}
			s.release("spread.web", "registry.example/a", 3*time.Minute, func(w *workload.Spec) {
				w.Runtime = workload.RuntimeOCI
				w.Ports = []workload.Port{{Host: 8000 + port, Container: port}}
			})

			for _, n := range s.nodes[:3] {
				held := slices.ContainsFunc(n.host.published.Workloads, func(p clusternetwork.Publisher) bool { return p.Spec.Ports[0].Host == 8080 })
				forwarded := slices.ContainsFunc(n.bpfd.applied.Services[0].Published, func(p *bpfpb.PublishedPort) bool {
					return p.Port == 8080 && p.Target == 80
				})
				if held != wantOpen || forwarded != wantOpen {
					s.t.Fatalf("n%d: port 8080 is held: %t, forwarded: %t; want %t", n.Index, held, forwarded, wantOpen)
				}
			}
		}

		release(80, time.Second, true)
		release(81, time.Hour, true)
		release(82, time.Second, false)
	})
}

func TestProbation_AServiceIsNotOKRightAfterACrash(t *testing.T) {
	t.Parallel()
	s := newSite(t, 1, Machine{})
	s.release("spread.web", "/bin/a", 30*time.Second)

	s.first().Crash("spread.web")
	s.pass(6 * time.Second)
	s.expectImages("spread.web", "/bin/a")
	s.expectState("spread.web", api.WorkloadStarting)

	s.pass(10 * time.Second)
	s.expectState("spread.web", api.WorkloadOK)
}
