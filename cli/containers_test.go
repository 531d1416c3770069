package cli_test

import (
	"strings"
	"testing"

	"colloid.net/cli/exit"
	"colloid.net/ipc/api"
)

// reportingStops makes the hosts report which workloads are stopped.
func (h habits) reportingStops() habits {
	h.hosts.Locked(func() {
		h.hosts.Adjust = func(s *api.Status) {
			for i, w := range s.Workloads {
				s.Workloads[i].Stopped = w.Replicas == 0
			}
		}
	})
	return h
}

func TestAContainersNameMeansOneContainer(t *testing.T) {
	h := newHabits(t, "container_name: album_db, depends_on: [web]").reportingStops()
	h.expect("restart album_db", exit.OK, "shop-db")
	h.expect("stop album_db shop-web-1", exit.OK, "shop-db stopping", "shop-web stopping")
	h.expect("start album_db", exit.OK, "shop-db starting", "shop-db waits for shop-web")
	if h.hosts.Held("spread.shop-web").Replicas != 0 {
		t.Error("the dependency has started too")
	}
	h.expect("start shop-web-1", exit.OK, "shop-web starting")

	h.expect("down", exit.OK)
	h.expect("start shop-web-1", exit.Failed, "no container exists")

	h.writeProject("scale: 2")
	h.expect("up -d --wait=false", exit.OK)
	h.expect("stop shop-db-2", exit.Usage, "one of 2 containers")
	h.expect("stop shop-db-2 shop-db-1", exit.OK, "shop-db stopping")
}

func TestExistingNamesWinOverAContainers(t *testing.T) {
	h := newHabits(t, "container_name: web").reportingStops()
	h.expectWithout("stop web", "shop-db")

	h.writeProject("container_name: shop")
	h.expect("up -d", exit.OK)
	h.expect("stop shop", exit.OK, "shop-db stopping", "shop-web stopping")
	h.expect("exec shop ls", exit.Failed, "shop-db is stopped")
}

func TestPsListsNothingAfterDown(t *testing.T) {
	h := newHabits(t, "").reportingStops()
	h.expect("stop", exit.OK)
	h.expect("ps -aq", exit.OK, "shop-db/0", "shop-web/0")
	h.expect("down", exit.OK)
	h.expectWithout("ps -aq", "shop")
}

func TestUpRunsANamedJobAgain(t *testing.T) {
	h := newHabits(t, "depends_on: {web: {condition: service_completed_successfully}}")
	h.hosts.Locked(func() {
		h.hosts.Adjust = func(s *api.Status) {
			for i, w := range s.Workloads {
				if w.Key == "job.shop-web" {
					s.Workloads[i].State = api.WorkloadEnded
				}
			}
		}
	})

	h.expect("up -d db", exit.OK, "shop-web unchanged")
	for _, line := range []string{"up -d web", "start shop-web-1"} {
		before := h.hosts.Held("job.shop-web").Generation
		h.expect(line, exit.OK)
		if h.hosts.Held("job.shop-web").Generation == before {
			t.Errorf("after %s, the job does not run again", line)
		}
	}
}

func TestConfigNamesBuiltImagesLikeCompose(t *testing.T) {
	h := newHabits(t, "")
	h.write("compose.yaml", "name: my_shop\nservices: {web: {build: .}}")
	if got := strings.Fields(h.hosts.RunRemotely(h.variables, "", "config", "--images").Output); len(got) != 1 || got[0] != "my_shop-web" {
		t.Errorf("the images are %q", got)
	}
}
