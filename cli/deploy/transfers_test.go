package deploy

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"colloid.net/cli/client"
	"colloid.net/ipc/api"
)

// followForAMinute returns the output of a wait for the workload db.
func followForAMinute(t *testing.T, statusAt func(second uint64) *api.Status) string {
	var log strings.Builder
	synctest.Test(t, func(t *testing.T) {
		s := &client.Session{App: &client.App{Errors: &log}}
		progress := newTransfers(s.App, 0)
		for second := range uint64(60) {
			progress.follow(t.Context(), s, statusAt(second), []string{"db"})
			time.Sleep(time.Second)
		}
	})
	return log.String()
}

func TestWaitNamesAStalledDownload(t *testing.T) {
	for rate, want := range []int{1, 0} {
		log := followForAMinute(t, func(second uint64) *api.Status {
			bytes := 1 + second*uint64(rate)
			instance := api.InstanceInfo{Fetch: api.Fetch{Bytes: bytes, Total: 100, Work: bytes}}
			return &api.Status{Workloads: []api.WorkloadStatus{{Key: "stateful.db", Instances: []api.InstanceInfo{instance}}}}
		})
		if strings.Count(log, "has stalled") != want {
			t.Errorf("at %d bytes a second: %s", rate, log)
		}
	}
}

func TestWaitShowsNoCopyWhileTheOwnerIsDown(t *testing.T) {
	for _, isUp := range []bool{true, false} {
		log := followForAMinute(t, func(second uint64) *api.Status {
			v := api.VolumeStatus{Workloads: []string{"stateful.db"}, Replication: "sync", Owner: "a", Serving: true, MovingTo: "c"}
			v.Replicas = []api.VolumeReplica{
				{Cell: "a", HasData: true, Reachable: isUp},
				{Cell: "b", HasData: true, Reachable: true, AllocatedBytes: second},
			}
			return &api.Status{Volumes: []api.VolumeStatus{v}}
		})
		if strings.Contains(log, "copying volumes") != isUp {
			t.Errorf("the owner is up: %v; printed %q", isUp, log)
		}
	}
}
