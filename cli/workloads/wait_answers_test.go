package workloads

import (
	"strings"
	"testing"

	"colloid.net/internal/workload"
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

func TestAdviceForTheDatabaseOfASite(t *testing.T) {
	database := &workload.Spec{
		Project: "shop", Image: "docker.io/library/postgres:17@sha256:00", DockerCompatible: true, Volumes: []workload.Volume{{Name: "data"}},
	}
	web := &workload.Spec{Project: "shop"}
	steps := []Step{{Desired: Desired{Key: "stateful.shop-db", Spec: database}}, {Desired: Desired{Key: "spread.shop-web", Spec: web}}}

	expect := func(wantsCheck, wantsDependency bool) {
		t.Helper()
		got := strings.Join(databaseAdvice(steps), "\n")
		if strings.Contains(got, "pg_isready") != wantsCheck || strings.Contains(got, "depends_on: {db:") != wantsDependency {
			t.Errorf("got %q", got)
		}
	}

	expect(false, false)
	web.Ingress = []workload.Ingress{{Host: "shop.test"}}
	expect(true, true)

	worker := &workload.Spec{Project: "shop", DependsOn: []workload.Dependency{{Name: "shop-db"}}}
	steps = append(steps, Step{Desired: Desired{Key: "spread.shop-worker", Spec: worker}})
	expect(true, true)
	web.DependsOn = []workload.Dependency{{Name: "shop-worker"}}
	expect(true, false)

	web.DependsOn = []workload.Dependency{{Name: "shop-db"}}
	expect(true, false)
	database.Health.Kind = workload.HealthExec
	expect(false, false)
}

func TestWaitOutlastsAPortThatIsPendingOnAnyHost(t *testing.T) {
	taken := api.Alarm{Code: api.AlarmPortUnpublished, Item: "8080", Cell: "a"}
	status := &api.Status{Alarms: []api.Alarm{taken, {Code: api.AlarmPortPending, Item: "9090", Cell: "b"}}}
	if got := portPatience(status, taken); got != portRecheckWait {
		t.Errorf("while another port is pending, the wait is %v", got)
	}

	status.Alarms[1].Item = taken.Item
	if got := portPatience(status, taken); got != portVacancyWait {
		t.Errorf("while the port is pending, the wait is %v", got)
	}
}
