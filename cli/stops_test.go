package cli_test

import (
	"testing"

	"colloid.net/cli/exit"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

func TestEachOfDockersWaysToStopAServiceStopsIt(t *testing.T) {
	h := newHabits(t, "")
	for line, want := range map[string]struct {
		grace  workload.Grace
		isDown bool
	}{
		"stop -t 30":                         {grace: workload.GraceOf(30)},
		"stop --timeout 30":                  {grace: workload.GraceOf(30)},
		"stop -t -1":                         {grace: workload.GraceOf(workload.StopGraceSecondsMax)},
		"stop --timeout 30s":                 {},
		"stop --timeout 0":                   {},
		"--progress plain --parallel 2 stop": {},
		"kill":                               {grace: workload.GraceOf(0)},
		"kill -s SIGTERM web":                {},
		"pause":                              {},
		"down --timeout=5 --rmi all":         {workload.GraceOf(5), true},
		"rm -fsv web":                        {isDown: true},
	} {
		h.expect(line, exit.OK)
		if spec := h.hosts.Held("spread.shop-web"); spec.Replicas > 0 || spec.Grace != want.grace || spec.Down != want.isDown {
			t.Errorf("%s: %d replicas, %+v", line, spec.Replicas, spec.State)
		}

		h.expect("up -d", exit.OK)
		if spec := h.hosts.Held("spread.shop-web"); spec.Grace != 0 || spec.Paused {
			t.Errorf("%s outlasts the next up", line)
		}
	}

	h.expect("down -v web", exit.Failed, "shop-web stopping", "keep their volumes")
}

func TestAGraceChangesNoDefinition(t *testing.T) {
	h := newHabits(t, "")
	h.expect("up -d -t 5", exit.OK, "shop-web unchanged")
	h.expect("restart -t 5 web", exit.OK)
	restarted := h.hosts.Held("spread.shop-web")

	h.expect("up -d", exit.OK, "shop-web unchanged")
	if restarted.Grace != workload.GraceOf(5) {
		t.Errorf("restart has the grace %d", restarted.Grace)
	}
}

func TestAStopDuringAnUpgradeHasNoNewRecord(t *testing.T) {
	h := newHabits(t, "")
	h.hosts.Locked(func() {
		h.hosts.Adjust = func(s *api.Status) {
			s.Cells[0].Version = "new"
			s.Cells = append(s.Cells, api.CellInfo{ID: "00000000000000ff", Version: "old"})
		}
	})

	h.expect("stop -t 30 web", exit.OK, "gets its stop_grace_period")
	h.expect("pause", exit.OK)
	if web, db := h.hosts.Held("spread.shop-web"), h.hosts.Held("spread.shop-db"); web.Grace != 0 || db.Paused || web.Replicas+db.Replicas > 0 {
		t.Errorf("got %+v and %+v", web.State, db.State)
	}
	h.expect("unpause db", exit.OK, "shop-db starting")
}

func TestUnpauseAndRmLeaveTheOtherServicesAlone(t *testing.T) {
	h := newHabits(t, "")
	h.hosts.Locked(func() {
		h.hosts.Adjust = func(s *api.Status) {
			for i, w := range s.Workloads {
				s.Workloads[i].Stopped = w.Replicas == 0
			}
		}
	})

	h.expect("stop db", exit.OK)
	h.expect("pause", exit.OK, "pause stops")
	h.expect("ps --status paused --format {{.Service}}:{{.State}}", exit.OK, "web:paused")
	h.expect("unpause", exit.OK, "unpause starts")
	h.expect("rm -f", exit.OK)

	if web, db := h.hosts.Held("spread.shop-web"), h.hosts.Held("spread.shop-db"); web.Replicas != 1 || !db.Down {
		t.Errorf("web has %d replicas, and db %+v", web.Replicas, db.Stop)
	}
}

func TestNoRecreateDeploysOnlyWhatHasNoContainer(t *testing.T) {
	h := newHabits(t, "")
	h.expect("stop web", exit.OK)
	h.expect("down db", exit.OK)
	h.write("compose.override.yaml", "services: {web: {user: '1', depends_on: [db]}, db: {user: '1'}}")
	h.expect("up -d --no-recreate web", exit.OK)

	web, db := h.hosts.Held("spread.shop-web"), h.hosts.Held("spread.shop-db")
	if web.User != "" || db.User != "1" || web.Replicas+db.Replicas != 2 {
		t.Errorf("web runs %d as %q, and db %d as %q", web.Replicas, web.User, db.Replicas, db.User)
	}
}
