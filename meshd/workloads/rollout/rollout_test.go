package rollout

import (
	"testing"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/decide"
	"colloid.net/meshd/workloads/placement"
	"colloid.net/meshd/workloads/runstate"
)

func at(seconds int) clock.Instant { return clock.Instant(1).Add(time.Duration(seconds) * time.Second) }

// firstFailure visits an instance every second, and returns the second in which it fails, or -1.
func firstFailure(trial *Trial, a *Attempt, dots uint64, actual runstate.Actual, from, to int) int {
	spec := &workload.Spec{Update: workload.Update{DeadlineSeconds: 30}}
	for second := from; second <= to; second++ {
		trial.Begin(at(second), dots)
		trial.Follow(a, &actual)
		if trial.WhyFailed(spec, *a, &actual, false) != "" {
			return second
		}
	}

	return -1
}

func TestDeadlineCountsOnlyTheRevisionsOwnTime(t *testing.T) {
	starting := runstate.Actual{State: runstate.Starting}
	for _, c := range []struct {
		name   string
		first  runstate.Actual // until second 20
		resume int
		dots   uint64
		want   int
	}{
		{"undisturbed", starting, 21, 1, 30},
		{"the host was suspended", starting, 100, 1, 130},
		{"applied again", starting, 21, 2, 51},
		{"waited for data", runstate.Actual{State: runstate.Starting, AwaitsData: true}, 21, 1, 50},
		{"fetched its image", runstate.Actual{State: runstate.Starting, Fetching: true}, 21, 1, 51},
	} {
		var trial Trial
		var attempt Attempt
		firstFailure(&trial, &attempt, 1, c.first, 0, 20)
		if due := trial.Due(); due != at(21) {
			t.Errorf("%s: the next visit is at %v", c.name, due)
		}

		if got := firstFailure(&trial, &attempt, c.dots, starting, c.resume, 200); got != c.want {
			t.Errorf("%s: failed in second %d, want %d", c.name, got, c.want)
		}
	}
}

// A large image takes many minutes over a slow link, and Docker waits for it.
func TestFetchFailsOnlyOnceItStopsAdvancing(t *testing.T) {
	var trial Trial
	var attempt Attempt
	fetching := runstate.Actual{State: runstate.Starting, Fetching: true, Reason: "queued"}

	for percent := range 10 {
		attempt.Postpone(at(20 * percent))
		if second := firstFailure(&trial, &attempt, 1, fetching, 20*percent, 20*percent+19); second >= 0 {
			t.Fatalf("failed in second %d, while the fetch advanced", second)
		}
	}

	fetching.Reason = "another text, which is no progress"
	if got := firstFailure(&trial, &attempt, 1, fetching, 200, 400); got != 210 {
		t.Errorf("failed in second %d, want 30 s after the last progress in second 180", got)
	}
}

func TestFailureBelongsToOneWriteOfAnUnprovenRevision(t *testing.T) {
	failures := []schema.RolloutFailure{{Dots: 1, Digest: 7, Kind: schema.FailedToRun}}

	if FindFailure(failures, 1, 7, false) == nil {
		t.Error("the failure of the present write is ignored")
	}
	if FindFailure(failures, 2, 7, false) != nil {
		t.Error("applying the spec again gives it no new chance")
	}
	if FindFailure(failures, 1, 7, true) != nil {
		t.Error("a late report fails a good revision")
	}
}

func TestRevisionIsGoodOnceEveryAvailableReplicaHasPassed(t *testing.T) {
	cell := func(id wire.CellID) *placement.Cell { return &placement.Cell{ID: id} }
	passed := decide.Replica{Cell: 1, Updated: true, Passed: true}

	for other, want := range map[decide.Replica]wire.CellID{
		{Cell: 2, Updated: true, Passed: true}: 1,
		{Cell: 2, Waiting: true}:               1,
		{Cell: 2, Updated: true}:               0,
		{Cell: 2}:                              0,
	} {
		if got := Prover([]decide.Replica{passed, other}, cell); got != want {
			t.Errorf("beside %+v the prover is %v, want %v", other, got, want)
		}
	}
}

func TestComposeServiceHasAsLongAsUnderDocker(t *testing.T) {
	for want, spec := range map[time.Duration]workload.Spec{
		2 * time.Minute:   {Health: workload.Health{IntervalMillisecond: 1000}},
		150 * time.Second: {Health: workload.Health{FailuresMax: 5}},
		310 * time.Second: {Health: workload.Health{IntervalMillisecond: 5000, FailuresMax: 60, StartPeriodMillisecond: 10_000}},
		time.Minute:       {Health: workload.Health{FailuresMax: 60}, Update: workload.Update{DeadlineSeconds: 60}},
	} {
		spec.DockerCompatible = true
		spec.Health.Kind = workload.HealthExec
		if got := TimeToStart(&spec, &runstate.Actual{}); got != want {
			t.Errorf("%+v: got %v, want %v", spec.Health, got, want)
		}
	}
}

func TestSlowStartNeedsNoHealthCheckInTheFile(t *testing.T) {
	spec := &workload.Spec{DockerCompatible: true}
	for age, ofImage := range map[time.Duration]time.Duration{140 * time.Second: 0, 15 * time.Minute: 20 * time.Minute} {
		actual := &runstate.Actual{State: runstate.Starting, ImageStartTime: ofImage}
		var trial Trial
		var attempt Attempt
		trial.Begin(1, 1)
		trial.Follow(&attempt, actual)

		trial.Begin(clock.Instant(1).Add(age), 1)
		if reason := trial.WhyFailed(spec, attempt, actual, false); reason != "" {
			t.Errorf("after %v, of which the image allows %v: %s", age, ofImage, reason)
		}
	}
}
