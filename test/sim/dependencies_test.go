package sim

import (
	"testing"
	"time"

	"colloid.net/internal/workload"
)

func dependingOn(d workload.Dependency) func(*workload.Spec) {
	return func(w *workload.Spec) { w.DependsOn = []workload.Dependency{d} }
}

func TestDependencies_UpdateWaitsUntilTheOneAppliedWithItHasPassed(t *testing.T) {
	t.Parallel()
	for name, edit := range map[string]func(*workload.Spec){
		"stalled": func(*workload.Spec) {}, "rolled back": withRollback, "stops first": stopsFirst,
	} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t, 3, Machine{})
			d := workload.Dependency{Name: "api"}
			s.release("spread.api", "/bin/a", 0, edit)
			s.release("spread.front", "/bin/a", 20*time.Second, dependingOn(d))

			register, _ := s.first().cell.Store().Get([]byte("spread.api"))
			d.Outdated = register.DotDigest()
			s.release("spread.api", imageCrashes, 0, edit)
			s.release("spread.front", "/bin/b", time.Minute, dependingOn(d))
			s.expectImages("spread.front", "/bin/a")

			// A change of the front end alone can use the old API.
			s.release("spread.other", "/bin/b", 20*time.Second, dependingOn(workload.Dependency{Name: "api"}))
			s.expectImages("spread.other", "/bin/b")

			s.release("spread.api", "/bin/b", time.Minute, edit)
			s.expectImages("spread.front", "/bin/b")
		})
	}
}

// A restore does not run the migration again, but the application still needs its database.
func TestDependencies_AnEmptyOnePassesItsOwnOn(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3, Machine{})
	s.release("spread.db", imageHangs, 0)
	s.release("spread.migrate", "/bin/a", 0, dependingOn(workload.Dependency{Name: "db", Condition: workload.ConditionHealthy}),
		func(w *workload.Spec) { w.Replicas = 0 })
	s.release("spread.app", "/bin/a", 10*time.Second, dependingOn(workload.Dependency{Name: "migrate", Condition: workload.ConditionCompleted}))
	s.expectState("spread.app", "waiting")

	s.release("spread.db", "/bin/a", time.Minute)
	s.expectImages("spread.app", "/bin/a")
}

func TestDependencies_OptionalOrEmptyOnesDoNotBlockForEver(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		edit       func(*workload.Spec)
		isRequired bool
	}{
		"missing":     {},
		"crashing":    {edit: func(w *workload.Spec) { w.Image = imageCrashes }},
		"failed job":  {edit: func(w *workload.Spec) { w.Image, w.Restart = imageCrashes, workload.RestartNever }},
		"never ready": {edit: func(w *workload.Spec) { w.Image = imageHangs }},
		"too large":   {edit: func(w *workload.Spec) { w.MemoryMiB = 512 << 10 }},
		"stopped":     {edit: func(w *workload.Spec) { w.Replicas, w.StoppedReplicas = 0, 1 }},
		"no replicas": {edit: func(w *workload.Spec) { w.Replicas = 0 }, isRequired: true},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t, 3, Machine{})
			if c.edit != nil {
				s.apply("spread.db", c.edit)
			}

			d := workload.Dependency{Name: "db", Condition: workload.ConditionCompleted, Optional: !c.isRequired}
			s.release("spread.app", "/bin/a", 10*time.Second, dependingOn(d))
			if name == "never ready" {
				s.expectState("spread.app", "waiting")
				s.pass(3 * time.Minute)
			}
			s.expectImages("spread.app", "/bin/a")
		})
	}
}

func TestDependencies_OptionalOneIsAwaitedOnlyForItsRetries(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3, Machine{})
	s.release("spread.db", programRegistry+imageHangs, 0, func(w *workload.Spec) {
		w.Runtime = workload.RuntimeOCI
		w.ImageDigest = [32]byte{1}
		w.DockerCompatible = true
		w.Health = workload.Health{
			Kind: workload.HealthExec, Command: []string{"/bin/check"},
			StartPeriodMillisecond: 20_000, IntervalMillisecond: 10_000, FailuresMax: 2,
		}
	})

	d := workload.Dependency{Name: "db", Condition: workload.ConditionHealthy}
	s.release("spread.strict", "/bin/a", 0, dependingOn(d))
	d.Optional = true
	s.release("spread.app", "/bin/a", 35*time.Second, dependingOn(d))
	s.expectState("spread.app", "waiting")

	s.pass(20 * time.Second)
	s.expectImages("spread.app", "/bin/a")
	s.expectState("spread.strict", "waiting")
}

func TestDependencies_ANewContainerHasNoProbationToAwait(t *testing.T) {
	t.Parallel()
	s := newSite(t, 1, Machine{})
	d := workload.Dependency{Name: "db"}
	s.release("spread.db", "/bin/a", 0)
	s.release("spread.app", "/bin/a", 30*time.Second, dependingOn(d))

	register, _ := s.first().cell.Store().Get([]byte("spread.db"))
	d.Outdated = register.DotDigest()
	recreate := func(w *workload.Spec) { w.Recreation++ }
	s.release("spread.db", "/bin/a", 0, recreate)
	s.release("spread.app", "/bin/a", 5*time.Second, recreate, dependingOn(d))
	s.expectImages("spread.app", "/bin/a", "/bin/a")
}

// `down` stops a chain of services one by one, so each delay counts several times.
func TestDependencies_OnlyALoneHostStopsAServiceAtOnce(t *testing.T) {
	t.Parallel()
	for hosts, running := range map[int][]string{1: nil, 2: {"/bin/a"}} {
		s := newSite(t, hosts, Machine{})
		s.release("spread.db", "/bin/a", 30*time.Second)
		s.release("spread.db", "/bin/a", 600*time.Millisecond, func(w *workload.Spec) { w.Replicas = 0 })
		s.expectImages("spread.db", running...)
	}
}
