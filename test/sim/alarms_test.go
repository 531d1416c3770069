package sim

import (
	"encoding/binary"
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/workloads/runstate"
)

// expectAlarms checks that every running cell shows exactly the alarms with the given codes.
func (s site) expectAlarms(want ...api.AlarmCode) {
	s.t.Helper()
	for _, n := range s.nodes {
		if !n.Up() {
			continue
		}

		alarms := statusOf(s.t, n).Alarms
		if !slices.EqualFunc(alarms, want, func(a api.Alarm, code api.AlarmCode) bool { return a.Code == code }) {
			s.t.Fatalf("n%d has the alarms %+v, want %v", n.Index, alarms, want)
		}
	}
}

// alarmEvents returns a cell's events about the alarms with a code.
func alarmEvents(t *testing.T, n *Node, code api.AlarmCode) (events []api.Event) {
	t.Helper()
	response := call(t, n, 0, cell.Request{Code: api.CodeEvents, Payload: make([]byte, 8)})
	if err := json.Unmarshal(response.Payload, &events); err != nil {
		t.Fatal(err)
	}

	return slices.DeleteFunc(events, func(e api.Event) bool { return e.Alarm == nil || e.Alarm.Code != code })
}

func TestAlarms_EveryCellShowsLogsAndRecordsWhatOneObserves(t *testing.T) {
	var log strings.Builder
	w := New(Options{Seed: 1, Cells: 3, Trace: func(line string) { log.WriteString(line + "\n") }})
	if err := w.Form(time.Minute); err != nil {
		t.Fatal(err)
	}
	s := site{w, t}

	s.Node(1).Cell().RaiseAlarm(api.AlarmStateDamaged.Critical("the disk has failed", "replace it"))
	s.pass(30 * time.Second)
	s.expectAlarms(api.AlarmStateDamaged)

	remote := statusOf(t, s.Node(0))
	if !remote.NeedsHuman || remote.Alarms[0].Cell != s.Node(1).ID().String() || remote.Alarms[0].Hint != "replace it" {
		t.Errorf("another cell shows %+v", remote.Alarms)
	}

	s.Node(1).Cell().ClearAlarm(api.AlarmStateDamaged)
	s.pass(30 * time.Second)
	s.expectAlarms()

	for _, n := range s.nodes {
		if events := alarmEvents(t, n, api.AlarmStateDamaged); len(events) != 2 || events[0].Cleared || !events[1].Cleared {
			t.Errorf("n%d has the events %+v", n.Index, events)
		}
	}
	for _, line := range []string{"alarm raised code=state-damaged", "alarm cleared code=state-damaged"} {
		if count := strings.Count(log.String(), line); count != 3 {
			t.Errorf("%q was logged %d times, want once by each cell", line, count)
		}
	}
}

func TestAlarms_LostWritesConcernTheWorkloadAndAreAnEvent(t *testing.T) {
	w := newVolumeWorld(t, 1, 3, workload.FailoverDefault, 0)
	w.start().PowerOff()
	w.pass(time.Minute)

	events := alarmEvents(t, w.observer(), api.AlarmVolumeWritesLost)
	if len(events) != 1 || events[0].Workload != "db" || !events[0].Alarm.Concerns("stateful.db") {
		t.Errorf("got the events %+v for the alarms %+v", events, w.status().Alarms)
	}
}

func TestAlarms_ThirdCrashRaisesOneAlarmUntilTheServiceStaysUp(t *testing.T) {
	s := newSite(t, 3, Machine{})
	hook := startWebhook(s.World)
	s.apply("spread.web", nil)
	s.pass(20 * time.Second)

	for crash := 1; crash <= 8; crash++ {
		s.hosts("spread.web")[0].host.exit(0, 0)
		s.pass(20 * time.Second)
		if crash < 3 {
			s.expectAlarms()
		} else {
			s.expectAlarms(api.AlarmWorkloadUnavailable)
		}
	}

	s.pass(3 * time.Minute)
	s.expectAlarms()
	if len(hook.received) != 2 || len(hook.open) != 0 {
		t.Errorf("got %+v, want one alarm and its end", hook.received)
	}
}

func TestAlarms_SlowFirstDeployPagesNobody(t *testing.T) {
	s := newSite(t, 3, Machine{})
	hook := startWebhook(s.World)
	for _, n := range s.nodes {
		n.host.StartDelay = 90 * time.Second
	}

	after := func(name string) func(*workload.Spec) {
		return func(w *workload.Spec) {
			w.DependsOn = []workload.Dependency{{Name: name, Condition: workload.ConditionHealthy}}
		}
	}
	s.apply("spread.db", nil)
	s.apply("spread.app", after("db"))
	s.apply("spread.proxy", after("app"))

	s.await("spread.proxy", 1, 6*time.Minute)
	if len(hook.received) > 0 {
		t.Fatalf("got %+v", hook.received)
	}

	// One that misses its deadline is not merely slow.
	s.apply("spread.hung", func(w *workload.Spec) { w.Image = imageHangs })
	s.pass(3 * time.Minute)
	if len(hook.open) != 1 {
		t.Errorf("got %+v, want one alarm", hook.received)
	}
}

func TestAlarms_FailingJobHasOneAlarmUntilItSucceeds(t *testing.T) {
	s := newSite(t, 3, Machine{})
	hook := startWebhook(s.World)
	s.apply("job.report", func(w *workload.Spec) { asJob(w); w.Schedule = "*/2 * * * *" })

	for _, code := range []int32{3, 3, 0} {
		s.await("job.report", 1, 3*time.Minute)
		s.pass(40 * time.Second)
		if hook.count("report", true) > 0 {
			t.Fatalf("the start of a run has cleared the alarm: %+v", hook.received)
		}

		s.finish("job.report", code)
		s.pass(30 * time.Second)
	}

	if hook.count("report", false) != 1 || hook.count("report", true) != 1 {
		t.Errorf("got %+v, want one alarm and its end", hook.received)
	}
}

func TestAlarms_WorkloadWithoutAMajorityIsPaused(t *testing.T) {
	s := site{form(t, Options{Seed: 1, Cells: 3, Synchronous: true}), t}
	startSynchronous(t, s.World)

	owner := s.hosts(synchronousKey)[0]
	others := slices.DeleteFunc(slices.Clone(s.nodes), func(n *Node) bool { return n == owner })
	for _, n := range others {
		n.PowerOff()
	}
	s.pass(20 * time.Second)

	got := owner.Workload(synchronousKey)
	if got.State != api.WorkloadPaused || got.Serving != 0 || got.Instances[0].State != api.InstancePaused {
		t.Errorf("got %+v", got)
	}
	if status := statusOf(t, owner); !status.HasAlarm(api.AlarmVolumeUnavailable) {
		t.Errorf("got %+v and %+v", status.Volumes, status.Alarms)
	}

	others[0].Boot()
	polled(t, s.World, time.Minute, "the workload resumes", func() bool { return owner.Workload(synchronousKey).State == api.WorkloadOK })
}

func TestAlarms_VolumeOfAStoppedWorkloadIsNotUnused(t *testing.T) {
	w := newVolumeWorld(t, 1, 3, workload.FailoverDefault, 0)
	w.start()

	w.spec.Replicas, w.spec.StoppedReplicas = 0, 1
	w.apply("stateful.db").pass(20 * time.Second)
	if state := w.status().Volumes[0].State; state != api.VolumeStopped {
		t.Errorf("the volume is %s", state)
	}

	w.observer().Delete("stateful.db")
	w.await("unused")
}

func TestAlarms_VolumeOfAStoppedWorkloadMissesADeadReplica(t *testing.T) {
	w := newVolumeWorld(t, 1, 3, workload.FailoverDefault, 0)
	w.start()

	w.spec.Replicas, w.spec.StoppedReplicas = 0, 1
	w.apply("stateful.db").pass(20 * time.Second)
	if status := w.status(); status.HasAlarm(api.AlarmVolumeDegraded) {
		t.Fatalf("all cells are up, but the alarms are %v", status.Alarms)
	}

	w.Node(2).PowerOff()
	w.pass(30 * time.Second)
	status := w.status()
	isExplained := func(a api.Alarm) bool { return a.Code == api.AlarmVolumeDegraded && a.Consequence }
	if !slices.ContainsFunc(status.Alarms, isExplained) {
		t.Errorf("a replica is dead, but the alarms are %v", status.Alarms)
	}
}

func TestAlarms_ProtectionIsExpectedUntilItIsWaived(t *testing.T) {
	for name, provide := range map[string]cell.Request{
		api.ProtectionBackups:       request(api.CodeBackupSync, `{"destination":"/mnt/backups","state":"idle"}`),
		api.ProtectionNotifications: request(api.CodeNotify, `{"webhook":"00000000000000aa"}`),
	} {
		t.Run(name, func(t *testing.T) {
			s := site{form(t, Options{Seed: 1, Cells: 3}), t}
			for range 20 {
				call(t, s.Node(2), 0, provide)
				s.pass(time.Second)
			}

			s.Node(2).PowerOff()
			s.pass(time.Minute)
			forget := cell.Request{Code: api.CodeForget, Payload: binary.BigEndian.AppendUint64(nil, uint64(s.Node(2).ID()))}
			call(t, s.Node(0), 0, forget)
			s.pass(time.Minute)
			s.expectAlarms(api.AlarmProtectionMissing)

			call(t, s.Node(1), 0, request(api.CodeWaive, name))
			s.pass(time.Minute)
			s.expectAlarms()

			call(t, s.Node(0), 0, provide)
			call(t, s.Node(0), api.ErrorExists, request(api.CodeWaive, name))
		})
	}
}

func TestAlarms_NoAllClearWhenAVolumeGetsWorse(t *testing.T) {
	testenv.Full(t)
	s := site{form(t, Options{Seed: 1, Cells: 3, Synchronous: true}), t}
	startSynchronous(t, s.World)
	s.pass(time.Minute)
	hook := startWebhook(s.World)

	owner := s.hosts(synchronousKey)[0]
	others := slices.DeleteFunc(slices.Clone(s.nodes), func(n *Node) bool { return n == owner })
	for _, n := range others {
		n.PowerOff()
		s.pass(90 * time.Second)
	}
	if hook.count("As a result, volume", false) != 1 || hook.count("is dead", true) != 0 || hook.count("replicas are healthy", true) != 0 {
		t.Errorf("got %+v, want the first warning to stay open", hook.received)
	}

	for _, n := range others {
		n.Boot()
	}
	s.pass(3 * time.Minute)
	if len(hook.open) != 0 {
		t.Errorf("still open: %+v", hook.open)
	}
}

func TestAlarms_MovingACrashingServiceIsNoRecovery(t *testing.T) {
	s := newSite(t, 3, Machine{})
	hook := startWebhook(s.World)
	s.apply("spread.web", nil)
	s.pass(20 * time.Second)

	crash := func(times int) {
		for range times {
			s.hosts("spread.web")[0].host.exit(0, 0)
			s.pass(20 * time.Second)
		}
	}
	crash(4)

	// With a growing pause between its restarts, the instance is eventually tried on another cell.
	first := s.hosts("spread.web")[0]
	instance := first.host.sorted()[0]
	instance.state = runstate.Backoff
	instance.restarts++
	first.host.report(instance)
	s.pass(30 * time.Second)
	if s.hosts("spread.web")[0] == first {
		t.Fatal("the instance has not moved")
	}

	crash(8)
	s.pass(3 * time.Minute)
	if len(hook.received) != 2 || len(hook.open) != 0 {
		t.Errorf("got %+v, want one alarm and its end", hook.received)
	}
}

func TestAlarms_LostWritesConcernAStoppedWorkload(t *testing.T) {
	w := newVolumeWorld(t, 1, 3, workload.FailoverDefault, 0)
	w.start().PowerOff()
	w.pass(time.Minute)

	w.spec.Replicas, w.spec.StoppedReplicas = 0, 1
	w.apply("stateful.db").pass(20 * time.Second)

	isTheLoss := func(a api.Alarm) bool { return a.Code == api.AlarmVolumeWritesLost && a.Concerns("stateful.db") }
	if alarms := w.status().Alarms; !slices.ContainsFunc(alarms, isTheLoss) {
		t.Errorf("got %+v", alarms)
	}
}

func TestAlarms_JobAnnouncesItsNextRunOnlyIfThereIsOne(t *testing.T) {
	s := newSite(t, 3, Machine{})
	scheduled := func(w *workload.Spec) { asJob(w); w.Schedule = "*/2 * * * *" }
	s.apply("job.report", scheduled)
	s.await("job.report", 1, 3*time.Minute)
	s.finish("job.report", 3)
	s.pass(10 * time.Second)
	if got := s.first().Workload("job.report"); !strings.Contains(got.Reason, "next run at") {
		t.Errorf("after a failed run: %+v", got)
	}

	s.apply("job.report", func(w *workload.Spec) { scheduled(w); w.Replicas, w.StoppedReplicas = 0, 1 })
	s.pass(20 * time.Second)
	if got := s.first().Workload("job.report"); got.State == api.WorkloadScheduled || got.Reason != "" {
		t.Errorf("after stop: %+v", got)
	}
}
