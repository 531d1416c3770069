package sim

import (
	"slices"
	"testing"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/workloads/gap"
)

func asShopDatabase(w *workload.Spec) {
	w.Project = "shop"
	w.Update.StopFirst = true
	w.Update.DeadlineSeconds = 600
}

func asShopApplication(w *workload.Spec) {
	w.Project = "shop"
	w.DependsOn = []workload.Dependency{{Name: "db"}}
}

// newSiteWithDatabase runs the project shop: a database, and an application with the given program.
func newSiteWithDatabase(t *testing.T, image string) site {
	s := newSite(t, 3, Machine{})
	s.release("spread.db", "/bin/a", 0, asShopDatabase)
	s.release("spread.app", image, 90*time.Second, asShopApplication)
	return s
}

func (s site) isServing(key string) bool {
	return slices.ContainsFunc(s.started[key], (*instance).isReadyNow)
}

func TestGaps_AnApplicationReturnsWithItsDatabase(t *testing.T) {
	t.Parallel()
	s := newSiteWithDatabase(t, imageNeeds)
	for _, n := range s.nodes {
		n.host.StartDelay = 75 * time.Second
	}
	s.release("spread.db", "/bin/b", 0, asShopDatabase)
	for len(s.started["spread.db"]) == 1 {
		s.pass(10 * time.Millisecond)
	}
	for _, n := range s.nodes {
		n.host.StartDelay = 100 * time.Millisecond
	}

	for !s.isServing("spread.db") {
		if !s.first().Orchestrator().ExpectsInstance("spread.app") {
			t.Fatal("the edges are told to stop holding the application's requests")
		}
		s.pass(time.Second)
	}

	s.pass(2 * time.Second)
	if !s.isServing("spread.app") {
		t.Error("the application has not returned")
	}
	if instances := s.started["spread.app"]; len(instances) != 1 || instances[0].restarts == 0 {
		t.Errorf("the application had %d instances, want one that has restarted", len(instances))
	}
}

func TestGaps_AnExitRestartsTheProbation(t *testing.T) {
	t.Parallel()
	s := newSiteWithDatabase(t, imageNeeds)
	s.release("spread.app", imageNeeds+"2", 3*time.Second, asShopApplication, withRollback)
	s.release("spread.db", imageWarms, 90*time.Second, asShopDatabase)
	s.expectImages("spread.app", imageNeeds+"2")
}

func TestGaps_ABadReleaseStillFails(t *testing.T) {
	t.Parallel()
	s := newSiteWithDatabase(t, "/bin/a")
	s.release("spread.db", "/bin/b", 0, asShopDatabase)
	s.release("spread.app", imageCrashes, time.Minute, asShopApplication, withRollback)
	s.expectState("spread.app", api.WorkloadHeld)
}

func TestGaps_TheExcuseEnds(t *testing.T) {
	t.Parallel()
	s := newSiteWithDatabase(t, imageNeeds)
	s.release("spread.db", imageHangs, gap.ExcuseMax+time.Minute, asShopDatabase)
	s.expectState("spread.app", api.WorkloadCrashLoop)
}

func TestGaps_ADatabaseServesItsStoppingClients(t *testing.T) {
	t.Parallel()
	for grace, want := range map[uint16]time.Duration{10: 10 * time.Second, 100: workload.DependantsWait} {
		s := newSite(t, 3, Machine{})
		slow := func(w *workload.Spec) { w.StopGraceSeconds = grace }
		stopped := func(w *workload.Spec) { w.Replicas = 0 }
		s.release("spread.db", "/bin/a", 0, asShopDatabase)
		s.release("spread.app", imageLingers, 20*time.Second, asShopApplication, slow)

		s.release("spread.db", "/bin/a", 0, asShopDatabase, stopped)
		s.release("spread.app", imageLingers, want-time.Second, asShopApplication, slow, stopped)
		if !s.isServing("spread.db") {
			t.Errorf("grace %d s: the database has stopped before its client", grace)
		}

		s.pass(4 * time.Second)
		if s.isServing("spread.db") {
			t.Errorf("grace %d s: the database still runs after %v", grace, want)
		}
	}
}

func TestGaps_TwoBadRevisionsDoNotExcuseEachOther(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3, Machine{})
	s.release("spread.one", "/bin/a", 0, asShopDatabase)
	s.release("spread.two", "/bin/a", 30*time.Second, asShopDatabase)

	s.release("spread.one", imageCrashes, 0, asShopDatabase)
	s.release("spread.two", imageCrashes, 30*time.Second, asShopDatabase)
	if len(s.hosts("spread.one"))+len(s.hosts("spread.two")) == 0 {
		t.Error("neither update has failed, so neither previous revision is back")
	}
}

// member returns a service as the routes of another service of its project see it.
func (s site) member(routed, key string) gap.Member {
	project := s.first().Orchestrator().Project(routed)
	return project[slices.IndexFunc(project, func(m gap.Member) bool { return m.Key == key })]
}

func inShop(dependencies ...workload.Dependency) func(*workload.Spec) {
	return func(w *workload.Spec) { w.Project, w.DependsOn = "shop", dependencies }
}

func TestGaps_WhichServicesAPostWaitsFor(t *testing.T) {
	t.Parallel()
	s := newSite(t, 1, Machine{})
	s.release("stateful.db", "/bin/a", 0, inShop(), withVolume)
	s.release("stateful.metrics", "/bin/a", 0, inShop(), withVolume)
	s.release("spread.app", "/bin/a", 0, inShop())

	for _, test := range []struct {
		dependsOn   []workload.Dependency
		db, metrics bool
	}{
		{nil, true, true},
		{[]workload.Dependency{{Name: "db"}}, true, false},
		{[]workload.Dependency{{Name: "app"}}, true, true},
		{[]workload.Dependency{{Name: "metrics", Optional: true}}, true, false},
	} {
		s.release("spread.web", "/bin/a", time.Second, inShop(test.dependsOn...))
		db, metrics := s.member("spread.web", "stateful.db"), s.member("spread.web", "stateful.metrics")
		if db.IsRequired != test.db || metrics.IsRequired != test.metrics {
			t.Errorf("%+v: got db %v and metrics %v", test, db.IsRequired, metrics.IsRequired)
		}
	}
}

func TestGaps_TheRolloutOfABackendEndsWithItsOldProcess(t *testing.T) {
	t.Parallel()
	s := newSite(t, 1, Machine{})
	s.release("spread.app", imageLingers, 0, inShop(), func(w *workload.Spec) { w.StopGraceSeconds = 30 })
	s.release("spread.web", "/bin/a", 20*time.Second, inShop())

	s.release("spread.app", "/bin/b", 20*time.Second, inShop())
	if got := s.member("spread.web", "spread.app").Rollout; !got.IsComplete || !got.HasPredecessor {
		t.Errorf("while the old process can answer on open connections: got %+v", got)
	}

	s.pass(30 * time.Second)
	if got := s.member("spread.web", "spread.app").Rollout; got.HasPredecessor {
		t.Errorf("after its exit: got %+v", got)
	}
}
