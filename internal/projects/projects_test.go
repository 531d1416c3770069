package projects

import (
	"slices"
	"testing"
	"time"

	"colloid.net/ipc/api"
)

// Indexes of the workloads of shop.
const (
	migrate = iota
	web
	db
)

func shop() *api.Status {
	on := func(cell string, state api.InstanceState) []api.InstanceInfo {
		return []api.InstanceInfo{{Cell: cell, State: state}}
	}
	return &api.Status{
		Workloads: []api.WorkloadStatus{
			{Key: "job.shop-migrate", Project: "shop", Replicas: 1, State: "ended", Instances: on("b", "ended")},
			{Key: "stateful.shop-web", Project: "shop", Replicas: 1, State: "ok", Instances: on("a", "ready"), VolumeGroup: "shop-files"},
			{Key: "stateful.shop-db", Project: "shop", Replicas: 1, State: "ok", Instances: on("a", "ready"), VolumeGroup: "shop-db"},
			{Key: "stateful.other", Replicas: 1, State: "failed", VolumeGroup: "other"},
		},
		Volumes: []api.VolumeStatus{
			{Name: "shop-files-0", State: "ok", LastBackup: time.Unix(200, 0)},
			{Name: "shop-db-0", State: "ok", LastBackup: time.Unix(100, 0)},
			{Name: "other-0", State: "damaged"},
		},
		Alarms: []api.Alarm{{Severity: api.Critical, Workload: "stateful.other"}},
	}
}

func TestStateNamesTheCause(t *testing.T) {
	for _, c := range []struct {
		state, service string
		change         func(*api.Status, []api.WorkloadStatus)
	}{
		{"ok", "", func(*api.Status, []api.WorkloadStatus) {}},
		{"degraded", "", func(s *api.Status, _ []api.WorkloadStatus) { s.Volumes[0].State = "behind" }},
		{"degraded", "", func(s *api.Status, w []api.WorkloadStatus) { s.Alarms[0].Affects = []string{w[web].Key} }},
		{"failed", "migrate", func(_ *api.Status, w []api.WorkloadStatus) { w[migrate].State, w[web].State = "failed", "waiting" }},
		{"starting", "db", func(_ *api.Status, w []api.WorkloadStatus) { w[web].State, w[db].State = "updating", "starting" }},
		{"route-failed", "web", func(_ *api.Status, w []api.WorkloadStatus) { w[web].RouteProblem = "500" }},
		{"crash-loop", "db", func(_ *api.Status, w []api.WorkloadStatus) { w[web].RouteProblem, w[db].State = "500", "crash-loop" }},
		{"from-a-later-version", "db", func(_ *api.Status, w []api.WorkloadStatus) { w[db].State = "from-a-later-version" }},
		{"stopped", "db", func(_ *api.Status, w []api.WorkloadStatus) { w[db].Stopped = true }},
		{"stopped", "", func(_ *api.Status, w []api.WorkloadStatus) { w[web].Stopped, w[db].Stopped = true, true }},
		{"stopped", "web", func(_ *api.Status, w []api.WorkloadStatus) { w[web].Replicas = 0 }},
		{"ok", "", func(_ *api.Status, w []api.WorkloadStatus) { w[migrate].State, w[migrate].Replicas = "ok", 0 }},
		{"restoring", "", func(_ *api.Status, w []api.WorkloadStatus) { w[web].Restoring, w[db].Restoring = true, true }},
	} {
		status := shop()
		c.change(status, status.Workloads)

		if p := List(status)[0]; string(p.State) != c.state || p.Service != c.service {
			t.Errorf("got %s (%s), want %s (%s)", p.State, p.Service, c.state, c.service)
		}
	}
}

func TestBackupIsAsOldAsItsOldestVolume(t *testing.T) {
	status := shop()
	if got := List(status)[0].Backup; got.Unix() != 100 {
		t.Errorf("got %v", got)
	}

	status.Volumes[0].LastBackup = time.Time{}
	if got := List(status)[0].Backup; !got.IsZero() {
		t.Errorf("a volume has no backup, but the project has one of %v", got)
	}
}

func TestFinishedJobDoesNotSplitAProject(t *testing.T) {
	if list := List(shop()); len(list) != 1 || !slices.Equal(list[0].Cells, []string{"a"}) {
		t.Errorf("got %+v", list)
	}
}
