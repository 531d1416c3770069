package instances

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"colloid.net/cli/client"
	"colloid.net/ipc/api"
)

func TestJobShowsItsFetchUntilItsFirstOutput(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		instance := api.InstanceInfo{State: api.InstanceStarting, Fetch: api.Fetch{Bytes: 1 << 20, Total: 4 << 20}}
		status := &api.Status{Workloads: []api.WorkloadStatus{{Key: "job.a", Instances: []api.InstanceInfo{instance}}}}

		var log strings.Builder
		fetch := newJobFetch(&client.App{Errors: &log}, "job.a")
		for range 2 {
			time.Sleep(time.Minute)
			fetch.show(status)
			fetch.end()
		}

		if strings.Count(log.String(), "fetching the image") != 1 {
			t.Errorf("printed %q", log.String())
		}
	})
}
