package job

import (
	"testing"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/meshd/workloads/decide"
)

var noon = time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)

// hourly returns a job whose run of noon has failed.
func hourly(sinceNoon time.Duration) Schedule {
	return Schedule{
		Spec:   &workload.Spec{Job: true, Replicas: 1, Schedule: "0 * * * *"},
		Digest: 7,
		Runs:   Runs{Latest: uint32(noon.Unix() / 60), Digest: 7},
		Plan:   &decide.Plan{Desired: 1, Replicas: []decide.Replica{{Finished: true, ExitCode: 3}}},
		Now:    noon.Add(sinceNoon),
	}
}

func TestLateRunStaysDueUnlessTheJobIsStopped(t *testing.T) {
	one := noon.Add(time.Hour).Unix()
	s := hourly(70 * time.Minute)
	if s.Due(one) != one || s.Missed(0) != one {
		t.Errorf("due at %d and missed at %d, want %d", s.Due(one), s.Missed(0), one)
	}

	s.Spec.Replicas = 0
	if s.Due(one) != one+3600 || s.Missed(one) != 0 {
		t.Errorf("a stopped job is due at %d and has missed %d", s.Due(one), s.Missed(one))
	}
}

func TestLateCellNamesTheSameRunWithoutFailover(t *testing.T) {
	one := noon.Add(time.Hour).Unix()
	late := hourly(65 * time.Minute)
	late.Spec.NoFailover = true

	if got, want := late.Start(one).Latest, hourly(time.Hour).Start(one).Latest; got != want {
		t.Errorf("it starts run %d beside run %d", got, want)
	}
}

func TestFailureIsRememberedDuringTheNextRun(t *testing.T) {
	s := hourly(time.Hour)
	s.Runs = ParseRuns(s.Start(s.Now.Unix()).Encode())
	s.Plan = &decide.Plan{Desired: 1}

	if !s.FollowsFailure() {
		t.Errorf("the failure is forgotten in %+v", s.Runs)
	}
}

func TestOnlySuccessCompletes(t *testing.T) {
	plan := hourly(0).Plan
	if Completion(plan) != started || Completion(&decide.Plan{}) != 0 {
		t.Error("a failed or stopped job lets its dependants start")
	}

	plan.Replicas[0].ExitCode = 0
	if reached := Completion(plan); !reached.Has(workload.ConditionCompleted) || !reached.Has(workload.ConditionHealthy) {
		t.Errorf("a completed job has reached only %b", reached)
	}
}

func TestCycleIsRejected(t *testing.T) {
	after := func(name string) *workload.Spec {
		return &workload.Spec{DependsOn: []workload.Dependency{{Name: name}}}
	}
	specs := map[string]*workload.Spec{"web": after("migrate"), "migrate": after("db")}
	specOf := func(name string) *workload.Spec { return specs[name] }

	if err := CheckCycle("proxy", after("web"), specOf); err != nil {
		t.Error(err)
	}
	if CheckCycle("db", after("web"), specOf) == nil {
		t.Error("a cycle is accepted")
	}
}
