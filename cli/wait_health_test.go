package cli

import (
	"strings"
	"testing"
	"time"

	"colloid.net/cli/exit"
	"colloid.net/cli/workloads"
	"colloid.net/ipc/api"
)

func TestWaitFailsForAnUnhealthyServiceOnceNothingElseIsStarting(t *testing.T) {
	original := workloads.Tolerance["unhealthy"]
	workloads.Tolerance["unhealthy"] = time.Nanosecond
	t.Cleanup(func() { workloads.Tolerance["unhealthy"] = original })

	for database, want := range map[api.WorkloadState]int{api.WorkloadOK: exit.NeedsOperator, api.WorkloadStarting: exit.Failed} {
		d := newFake(t)
		d.status.Workloads = []api.WorkloadStatus{
			{Key: "spread.db", State: database, Replicas: 1, Good: true},
			{Key: "spread.web", State: api.WorkloadStarting, Replicas: 1, Instances: []api.InstanceInfo{{State: api.InstanceUnready, Placed: true}}},
		}

		r := d.run("spread db { image a }\nspread web { image a }", "apply", "-f", "-", "--wait", "--timeout", "1ms")
		if r.exit != want || strings.Contains(r.errors, "it is unhealthy") != (want == exit.NeedsOperator) {
			t.Errorf("with a database that is %s: %+v", database, r)
		}
	}
}

func TestWaitIgnoresTheRunsOfAScheduledJob(t *testing.T) {
	for state, want := range map[api.WorkloadState]int{
		api.WorkloadOK: exit.OK, api.WorkloadStarting: exit.OK, api.WorkloadFailed: exit.OK, api.WorkloadConflict: exit.NeedsOperator,
	} {
		d := newFake(t)
		d.status.Workloads = []api.WorkloadStatus{{Key: "job.report", State: state, Replicas: 1}}

		r := d.run(`job report { image a; schedule "0 3 * * *" }`, "apply", "-f", "-", "--wait", "--timeout", "1ms")
		if r.exit != want {
			t.Errorf("with a run that is %s: %+v", state, r)
		}
	}
}
