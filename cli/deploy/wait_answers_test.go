package deploy

import (
	"testing"

	"colloid.net/ipc/api"
)

func TestOnlyAFailureSinceTheRolloutCountsAgainstARelease(t *testing.T) {
	web := &api.WorkloadStatus{Key: "spread.web", State: api.WorkloadOK}
	for probe, want := range map[api.RouteProbe]bool{
		{State: api.ProbeStopped, Failure: "500"}:                 true,
		{State: api.ProbeFailing, Failure: "500"}:                 true,
		{State: api.ProbeFailing, Failure: "500", Answered: true}: false,
		{State: api.ProbePending}:                                 false,
	} {
		status := &api.Status{Ingress: &api.Ingress{Routes: []api.Route{{Workload: "web", Probe: &probe}}}}
		if got := isUnanswered(status, web); got != want {
			t.Errorf("%+v: got %v", probe, got)
		}
	}
}

func TestWaitOutlastsAPortThatIsPendingOnAnyHost(t *testing.T) {
	taken := api.Alarm{Code: api.AlarmPortUnpublished, Item: "8080", Cell: "a"}
	status := &api.Status{Alarms: []api.Alarm{taken, {Code: api.AlarmPortPending, Item: "9090", Cell: "b"}}}
	if got := portTimeout(status, taken); got != portRecheckWait {
		t.Errorf("while another port is pending, the wait is %v", got)
	}

	status.Alarms[1].Item = taken.Item
	if got := portTimeout(status, taken); got != portVacancyWait {
		t.Errorf("while the port is pending, the wait is %v", got)
	}
}

func TestWaitOutlastsAnEdgeThatStillUsesTLS(t *testing.T) {
	route := api.Route{Host: "shop.test", TLS: "none", Edges: map[string]api.RouteReport{
		"edge": {States: map[string]string{"web": api.EndpointRouting}, Error: "no certificate"},
	}}
	status := &api.Status{Ingress: &api.Ingress{Routes: []api.Route{route}}}
	edges := []api.Edge{{Cell: "edge"}}
	if found := endpointObstacle(status, route, edges); found.text == "" {
		t.Error("the route counts as served")
	}

	status.Ingress.Routes = append(status.Ingress.Routes, api.Route{Host: route.Host, Path: "/admin", TLS: "custom"})
	if found := endpointObstacle(status, route, edges); found.text != "" {
		t.Errorf("the certificate of another path yields %q", found.text)
	}
}
