package summary

import (
	"strings"
	"testing"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/store/schema"
)

func TestOnlyAWorkloadThatWorksIsOK(t *testing.T) {
	ready := api.InstanceInfo{State: api.InstanceReady, Digest: "new", Placed: true}
	old := api.InstanceInfo{State: api.InstanceReady, Digest: "old", Placed: true}
	failure := &schema.RolloutFailure{Reason: "exit code 1"}

	for _, c := range []struct {
		facts    Facts
		instance api.InstanceInfo
		want     api.WorkloadState
	}{
		{Facts{}, ready, api.WorkloadOK},
		{Facts{}, old, api.WorkloadUpdating},
		{Facts{}, api.InstanceInfo{State: api.InstancePaused}, api.WorkloadPaused},
		{Facts{Probation: time.Second}, ready, api.WorkloadUpdating},
		{Facts{Failure: failure}, old, api.WorkloadStalled},
		{Facts{Failure: failure, Held: true}, ready, api.WorkloadHeld},
		{Facts{CrashLoop: "exit code 1"}, ready, api.WorkloadCrashLoop},
		{Facts{Retrying: "exit code 1"}, ready, api.WorkloadRetrying},
		{Facts{Waiting: "for db", Unsatisfied: "no cell"}, old, api.WorkloadWaiting},
		{Facts{Conflicted: true, Failure: failure}, ready, api.WorkloadConflict},
	} {
		w := api.WorkloadStatus{Replicas: 1, Digest: "new", Instances: []api.InstanceInfo{c.instance}}
		c.facts.Summarize(&w)
		if w.State != c.want {
			t.Errorf("%+v with %+v is %s, want %s", c.facts, c.instance, w.State, c.want)
		}
	}
}

func TestStalledFirstDeployRaisesOneAlarm(t *testing.T) {
	var alarms []api.Alarm
	w := api.WorkloadStatus{Key: "spread.web", Replicas: 1, State: api.WorkloadStalled}
	History{InOutage: true, IsFirstDeploy: true}.Alarms(&w, func(a api.Alarm) { alarms = append(alarms, a) })

	if len(alarms) != 1 || alarms[0].Severity != api.Critical {
		t.Errorf("alarms: %+v", alarms)
	}
}

func TestAdviceAfterAnEditLeadsToItsSource(t *testing.T) {
	for hasEdit, want := range map[bool]string{false: "colloid cp", true: "colloid restart shop-web"} {
		var hints string
		w := api.WorkloadStatus{Key: "spread.shop-web", Project: "shop", Replicas: 1, State: api.WorkloadStalled, WasGood: true}
		History{HasEdit: hasEdit}.Alarms(&w, func(a api.Alarm) { hints += a.Hint })

		advisesRollback := strings.Contains(hints, "colloid rollback shop RELEASE")
		if !strings.Contains(hints, want) || advisesRollback != hasEdit || strings.Contains(hints, "colloid cp") == hasEdit {
			t.Errorf("with an edit: %v: %s", hasEdit, hints)
		}
	}
}

func TestOnlyLastingReadinessEndsAnOutage(t *testing.T) {
	for readyFor, want := range map[time.Duration]bool{time.Second: true, time.Minute: false} {
		var outage Outage
		now := clock.Instant(1)
		observe := func(serving int, d time.Duration) {
			outage.Observe(now, Availability{Wanted: 1, Serving: serving, Updated: serving})
			now = now.Add(d)
		}

		observe(1, time.Hour)
		observe(0, 20*time.Second)
		observe(1, readyFor)
		observe(0, 20*time.Second)
		if got := outage.Overdue(now, &workload.Spec{}); got != want {
			t.Errorf("after being ready for %v: overdue = %v", readyFor, got)
		}
	}
}

func TestSlowFirstStartIsNotReportedAsStopped(t *testing.T) {
	w := api.WorkloadStatus{Replicas: 1, Instances: []api.InstanceInfo{{State: api.InstanceStarting}}}
	facts := Facts{Failure: &schema.RolloutFailure{Reason: "not ready"}}
	facts.Summarize(&w)

	if w.State != api.WorkloadStalled || !strings.Contains(w.Reason, "keeps running") {
		t.Errorf("it is %s: %s", w.State, w.Reason)
	}
}

func TestPullExcusesNoLostService(t *testing.T) {
	for _, isLost := range []bool{false, true} {
		var outage Outage
		began := clock.Instant(1)
		now := began.Add(time.Minute)
		seen := Availability{Wanted: 1, Starting: true, Fetching: true, Lost: isLost}
		outage.Observe(began, seen)
		outage.Observe(now, seen)

		if got := outage.Overdue(now, &workload.Spec{}); got != isLost {
			t.Errorf("lost = %v: overdue = %v", isLost, got)
		}
	}
}

func TestReasonOfAFailingVersionWithVolumesHasOnlyTheHostAndTheCause(t *testing.T) {
	crashed := api.InstanceInfo{State: api.InstanceBackoff, Digest: "new", Placed: true}
	w := api.WorkloadStatus{Replicas: 1, Digest: "new", VolumeGroup: "data", Instances: []api.InstanceInfo{crashed}}
	facts := Facts{Failure: &schema.RolloutFailure{Cell: 2, Reason: "exited with code 1"}}

	facts.Summarize(&w)
	if want := "the new version keeps failing on 0000000000000002: exited with code 1"; w.Reason != want {
		t.Errorf("got %q, want %q", w.Reason, want)
	}
}
