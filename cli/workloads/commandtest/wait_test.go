package commandtest

import (
	"strings"
	"testing"
	"time"

	"colloid.net/cli/deploy"
	"colloid.net/cli/exit"
	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/clitest"
)

func TestWaitFailsForAnUnhealthyServiceOnceNothingElseIsStarting(t *testing.T) {
	original := deploy.Tolerance["unhealthy"]
	deploy.Tolerance["unhealthy"] = time.Nanosecond
	t.Cleanup(func() { deploy.Tolerance["unhealthy"] = original })

	for database, want := range map[api.WorkloadState]int{api.WorkloadOK: exit.NeedsOperator, api.WorkloadStarting: exit.Failed} {
		d := clitest.New(t)
		d.Status.Workloads = []api.WorkloadStatus{
			{Key: "spread.db", State: database, Replicas: 1, Good: true},
			{Key: "spread.web", State: api.WorkloadStarting, Replicas: 1, Instances: []api.InstanceInfo{{State: api.InstanceUnready, Placed: true}}},
		}

		r := d.Run("spread db { image a }\nspread web { image a }", "apply", "-f", "-", "--wait", "--timeout", "1ms")
		if r.Exit != want || strings.Contains(r.Errors, "it is unhealthy") != (want == exit.NeedsOperator) {
			t.Errorf("with a database that is %s: %+v", database, r)
		}
	}
}

func TestWaitIgnoresTheRunsOfAScheduledJob(t *testing.T) {
	for state, want := range map[api.WorkloadState]int{
		api.WorkloadOK: exit.OK, api.WorkloadStarting: exit.OK, api.WorkloadFailed: exit.OK, api.WorkloadConflict: exit.NeedsOperator,
	} {
		d := clitest.New(t)
		d.Status.Workloads = []api.WorkloadStatus{{Key: "job.report", State: state, Replicas: 1}}

		r := d.Run(`job report { image a; schedule "0 3 * * *" }`, "apply", "-f", "-", "--wait", "--timeout", "1ms")
		if r.Exit != want {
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
		d := clitest.New(t)
		w.Replicas = 1
		d.Status.Workloads = []api.WorkloadStatus{w}

		file := strings.Replace(w.Key, ".", " ", 1) + " { image a }"
		d.Run(file, "apply", "-f", "-", "--wait", "--timeout", "1ms").ExpectError(t, exit.Failed, want)
	}
}

func TestReleaseStatusShowsTheProgressOfAFetch(t *testing.T) {
	testenv.Full(t) // a log gets its first line of progress after ten seconds
	d := clitest.New(t)
	d.Run("spread web { image a }", "apply", "-f", "-")

	fetching := api.InstanceInfo{State: api.InstanceStarting, Fetch: api.Fetch{Bytes: 1 << 20, Total: 4 << 20, Work: 1}}
	d.Status.Workloads = []api.WorkloadStatus{{Key: "spread.web", State: api.WorkloadStarting, Instances: []api.InstanceInfo{fetching}}}
	d.Run("", "releases", "status", "web", "--wait", "--timeout", "15s").ExpectError(t, exit.Failed, "fetching web", "1.0MiB of 4.0MiB")
}

func TestWaitNeedsAProbeThatSucceeds(t *testing.T) {
	for state, want := range map[api.ProbeState]int{api.ProbeOK: exit.OK, api.ProbePending: exit.Failed, api.ProbeFailing: exit.Failed} {
		d := clitest.New(t)
		d.ReportWeb("ok", func(w *api.WorkloadStatus) { w.Good = true })
		d.Status.Ingress = &api.Ingress{
			Edges: []api.Edge{{Cell: clitest.LocalCell, Up: true, HTTP: []string{"[::]:80"}}},
			Routes: []api.Route{{
				Host: "shop.test", Workload: "web", TLS: "none", Probe: &api.RouteProbe{State: state},
				Edges: map[string]api.RouteReport{clitest.LocalCell: {States: map[string]string{"a": api.EndpointRouting}}},
			}},
		}

		if r := d.Run(clitest.Web2, "apply", "-f", "-", "--wait", "--timeout", "1ns"); r.Exit != want {
			t.Errorf("with a probe that is %s: %+v", state, r)
		}
	}
}

func TestEveryWaitFailsAtASiteThatAnswersOnlyErrors(t *testing.T) {
	d := clitest.New(t)
	d.Run("spread web { image a; update deadline=1s }", "apply", "-f", "-")
	d.ReportWeb("ok", func(w *api.WorkloadStatus) { w.Good = true })
	d.Status.Ingress = &api.Ingress{
		Edges: []api.Edge{{Cell: clitest.LocalCell, Up: true, HTTP: []string{"[::]:80"}}},
		Routes: []api.Route{{
			Host: "shop.test", Workload: "web", TLS: "none", Probe: &api.RouteProbe{State: api.ProbeFailing, Failure: "status 500"},
			Edges: map[string]api.RouteReport{clitest.LocalCell: {States: map[string]string{"a": api.EndpointRouting}}},
		}},
	}

	testenv.Full(t) // each wait lasts until the deadline
	for _, command := range []string{"releases status web", "releases status web --wait", "restart web --wait", "scale web 3 --wait"} {
		if r := d.Run("", strings.Fields(command)...); r.Exit != exit.NeedsOperator {
			t.Errorf("%s: %+v", command, r)
		}
	}
}

func TestWaitChecksRoutesAtTheEdges(t *testing.T) {
	routing := map[string]string{"a": api.EndpointRouting}
	valid := time.Now().Add(time.Hour)
	for _, test := range []struct {
		report api.RouteReport
		exit   int
		says   string
	}{
		{api.RouteReport{States: routing, Expires: valid}, exit.OK, "web serves https://shop.test/api\n"},
		{api.RouteReport{States: map[string]string{"a": api.EndpointEjected}, Expires: valid}, exit.Failed, "on port 81"},
		{api.RouteReport{Expires: valid}, exit.Failed, "does not route"},
		{api.RouteReport{States: routing, Error: "rate limited"}, exit.Failed, "has no certificate: rate limited"},
		{api.RouteReport{States: routing, Error: "NXDOMAIN", NeedsDNS: true}, exit.NeedsDNS, "shop.test  AAAA  2001:db8::1"},
	} {
		d := clitest.New(t)
		d.ReportWeb("ok", func(w *api.WorkloadStatus) { w.Good = true })
		d.Status.Ingress = &api.Ingress{
			Edges: []api.Edge{{Cell: clitest.LocalCell, Up: true, HTTPS: []string{"[::]:443"}, Addresses: []string{"2001:db8::1"}}},
			Routes: []api.Route{{
				Host: "shop.test", Path: "/api", Workload: "web", Port: 81, TLS: "acme",
				Edges: map[string]api.RouteReport{clitest.LocalCell: test.report},
			}},
		}

		r := d.Run(clitest.Web2, "apply", "-f", "-", "--wait", "--timeout", "1ns")
		if r.Exit != test.exit || !strings.Contains(r.Output+r.Errors, test.says) {
			t.Errorf("got %+v, want exit %d and %q", r, test.exit, test.says)
		}
	}
}

func TestWaitFailsIfItsReleaseIsUndone(t *testing.T) {
	d := clitest.New(t)
	d.ReleaseWeb("good", "ok")

	good := d.Store.Heads["spread.web"]
	d.AfterRelease = func() { d.Store.Heads["spread.web"] = good }
	d.Run(clitest.Web2, "apply", "-f", "-", "--wait").ExpectError(t, exit.NeedsOperator, "superseded")
}

func TestWaitSucceedsOnlyAfterAPeerHasAnswered(t *testing.T) {
	for _, c := range []struct {
		peers api.CatchUp
		exit  int
	}{
		{api.CatchUp{}, exit.OK},
		{api.CatchUp{Peers: 2}, exit.OK},
		{api.CatchUp{Peers: 2, Living: 2, Answered: 1}, exit.OK},
		{api.CatchUp{Peers: 2, Living: 1}, exit.Failed},
	} {
		d := clitest.New(t)
		d.ReportWeb("ok", func(w *api.WorkloadStatus) { w.Good = true })
		d.Peers = c.peers
		if r := d.Run(clitest.Web2, "apply", "-f", "-", "--wait", "--timeout", "1ns"); r.Exit != c.exit {
			t.Errorf("with %+v: got %+v, want exit %d", c.peers, r, c.exit)
		}
	}
}

func TestWaitFailsIfAPeerKnowsALaterRelease(t *testing.T) {
	d := clitest.New(t)
	d.ReleaseWeb("good", "ok")

	later := d.Store.Heads["spread.web"]
	d.AfterRelease = func() { d.OnCatchUp = func() { d.Store.Heads["spread.web"] = later } }
	d.ReportWeb("ok", func(w *api.WorkloadStatus) { w.Good = true })
	d.Run(clitest.Web2, "apply", "-f", "-", "--wait").ExpectError(t, exit.NeedsOperator, "superseded")
}
