package sim

import (
	"testing"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

func withRestartLimit(limit uint16) func(*workload.Spec) {
	return func(w *workload.Spec) { w.Restart, w.RestartLimit = workload.RestartOnFailure, limit }
}

// countFailures returns the number of failed runs of a workload from now on, on all machines.
func (s site) countFailures(key string) *int {
	count := new(int)
	for _, n := range s.nodes {
		n.host.Failed = func(failed string, _ uint64) {
			if failed == key {
				*count++
			}
		}
	}
	return count
}

func TestHalts_AServiceGivesUpOnOneHost(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3, Machine{})
	runs := s.countFailures("spread.task")

	// These restarts take longer than a service without a limit stays on a host.
	s.release("spread.task", imageCrashes, 4*time.Minute, withRestartLimit(5))
	if *runs != 6 {
		t.Errorf("%d runs, want 6", *runs)
	}
	s.expectState("spread.task", api.WorkloadFailed)
	s.expectAlarms(api.AlarmWorkloadFailed)
}

func withoutRestartKey(w *workload.Spec) {
	w.Project, w.Restart, w.MayBeTask = "shop", workload.RestartOnFailure, true
}

func TestHalts_ANewTaskRunsOnce(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3, Machine{})
	runs := s.countFailures("spread.task")
	asMember := func(w *workload.Spec) { w.Project = "shop" }

	s.release("spread.other", "/bin/a", 15*time.Second, asMember)
	s.release("spread.task", imageCrashes, 4*time.Minute, withoutRestartKey)
	s.release("spread.other", "/bin/b", time.Minute, asMember)
	if *runs != 1 {
		t.Errorf("%d runs, want 1", *runs)
	}
	s.expectState("spread.task", api.WorkloadFailed)
	s.expectAlarms(api.AlarmWorkloadFailed)

	s.release("spread.client", "/bin/a", time.Minute, asMember, func(w *workload.Spec) { w.DependsOn = []workload.Dependency{{Name: "task"}} })
	if *runs < 3 {
		t.Errorf("%d runs of a service with a dependant, want several", *runs)
	}
}

func TestHalts_AWorkerThatHasBeenGoodIsRestarted(t *testing.T) {
	t.Parallel()
	s := newSite(t, 1, Machine{})
	s.release("spread.db", "/bin/a", 15*time.Second, asShopDatabase)
	s.release("spread.worker", imageNeeds, 30*time.Second, withoutRestartKey, asShopApplication)

	runs := s.countFailures("spread.worker")
	s.release("spread.db", "/bin/a", time.Minute, asShopDatabase, func(w *workload.Spec) { w.Replicas = 0 })
	if *runs < 2 {
		t.Errorf("%d runs, want several", *runs)
	}
}

func TestHalts_AServiceStartsAgainAfterItsDependency(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3, Machine{})
	s.release("spread.db", "/bin/a", 0, asShopDatabase)
	s.release("spread.app", imageNeeds, 30*time.Second, asShopApplication, withRestartLimit(1))
	s.release("spread.other", "/bin/a", 15*time.Second, func(w *workload.Spec) { w.Project = "shop" })

	runs := s.countFailures("spread.app")
	s.release("spread.db", "/bin/a", 30*time.Second, asShopDatabase, func(w *workload.Spec) { w.Replicas = 0 })
	s.expectState("spread.app", api.WorkloadFailed)

	s.release("spread.other", "/bin/b", 30*time.Second, func(w *workload.Spec) { w.Project = "shop" })
	if *runs != 2 {
		t.Errorf("%d runs after the restart of a service that it does not need, want 2", *runs)
	}

	s.release("spread.db", "/bin/a", 30*time.Second, asShopDatabase)
	s.expectStatus("spread.app", "ok", "", false)
}

// A first deploy may race its database.
func TestHalts_AFirstDeployRecovers(t *testing.T) {
	t.Parallel()
	s := newSite(t, 1, Machine{})
	s.release("spread.db", "/bin/a", 15*time.Second, asShopDatabase)
	s.nodes[0].host.Crashes["spread.app"] = true
	s.release("spread.app", "/bin/a", 5*time.Minute, asShopApplication, withRestartLimit(1))
	s.expectState("spread.app", api.WorkloadFailed)

	s.nodes[0].host.Crashes["spread.app"] = false
	s.release("spread.db", "/bin/b", 30*time.Second, asShopDatabase)
	s.expectStatus("spread.app", "ok", "", false)
}

func TestHalts_AContainerThatFillsTheDiskWaitsForItsOperator(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3, Machine{})
	container := func(w *workload.Spec) {
		w.Runtime, w.Image, w.DockerCompatible = workload.RuntimeOCI, "example.com/a", true
	}

	// Its files lie on another host than the one that placement would choose now.
	s.apply("spread.web", container)
	s.await("spread.web", 1, time.Minute)
	first := s.hosts("spread.web")[0]
	first.PowerOff()
	s.pass(time.Minute)
	first.Boot()
	s.pass(5 * time.Minute)

	home := s.hosts("spread.web")[0]
	s.finish("spread.web", workload.ExitFilledDisk)
	s.pass(time.Minute)
	s.expectAlarms(api.AlarmWorkloadFillingDisk)

	home.PowerOff()
	s.pass(time.Minute)
	home.Boot()
	s.pass(5 * time.Minute)
	s.expectStatus("spread.web", "failed", "filled the disk", true)
	if hosts := s.hosts("spread.web"); len(hosts) > 0 {
		t.Fatalf("it runs on n%d", hosts[0].Index)
	}

	s.apply("spread.web", func(w *workload.Spec) { container(w); w.Generation++ })
	s.pass(30 * time.Second)
	if hosts := s.hosts("spread.web"); len(hosts) != 1 || hosts[0] != home {
		t.Errorf("it has not returned to its files on n%d", home.Index)
	}
	s.expectAlarms()
}
