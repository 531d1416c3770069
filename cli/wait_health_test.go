package cli

import (
	"strings"
	"testing"
	"time"

	"colloid.net/cli/exit"
	"colloid.net/cli/workloads"
	"colloid.net/internal/testenv"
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

func TestWaitSaysWhatItWaitsFor(t *testing.T) {
	unhealthy := api.InstanceInfo{State: api.InstanceStarting, Deadline: time.Now().Add(time.Hour)}
	retried := api.InstanceInfo{State: api.InstanceReady, Restarts: 3}
	for want, w := range map[string]api.WorkloadStatus{
		"left to become ready":                {Key: "spread.a", State: api.WorkloadStarting, Instances: []api.InstanceInfo{unhealthy}},
		"a: failed, and is being tried again": {Key: "job.a", State: api.WorkloadRetrying, Instances: []api.InstanceInfo{retried}},
		"a: running":                          {Key: "job.a", State: api.WorkloadOK},
	} {
		d := newFake(t)
		w.Replicas = 1
		d.status.Workloads = []api.WorkloadStatus{w}

		file := strings.Replace(w.Key, ".", " ", 1) + " { image a }"
		d.run(file, "apply", "-f", "-", "--wait", "--timeout", "1ms").expectError(t, exit.Failed, want)
	}
}

func TestReleaseStatusShowsTheProgressOfAFetch(t *testing.T) {
	testenv.Full(t) // a log gets its first line of progress after ten seconds
	d := newFake(t)
	d.run("spread web { image a }", "apply", "-f", "-")

	fetching := api.InstanceInfo{State: api.InstanceStarting, Fetch: api.Fetch{Bytes: 1 << 20, Total: 4 << 20, Work: 1}}
	d.status.Workloads = []api.WorkloadStatus{{Key: "spread.web", State: api.WorkloadStarting, Instances: []api.InstanceInfo{fetching}}}
	d.run("", "releases", "status", "web", "--wait", "--timeout", "15s").expectError(t, exit.Failed, "fetching web", "1.0 MiB of 4.0 MiB")
}

func TestWaitNeedsAProbeThatSucceeds(t *testing.T) {
	for state, want := range map[api.ProbeState]int{api.ProbeOK: exit.OK, api.ProbePending: exit.Failed, api.ProbeFailing: exit.Failed} {
		d := newFake(t)
		d.workload("ok", func(w *api.WorkloadStatus) { w.Good = true })
		d.status.Ingress = &api.Ingress{
			Edges: []api.Edge{{Cell: ownActor, Up: true, HTTP: []string{"[::]:80"}}},
			Routes: []api.Route{{
				Host: "shop.test", Workload: "web", TLS: "none", Probe: &api.RouteProbe{State: state},
				Edges: map[string]api.RouteReport{ownActor: {States: map[string]string{"a": api.EndpointRouting}}},
			}},
		}

		if r := d.run(web2, "apply", "-f", "-", "--wait", "--timeout", "1ns"); r.exit != want {
			t.Errorf("with a probe that is %s: %+v", state, r)
		}
	}
}
