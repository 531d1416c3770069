package feed

import (
	"testing"
	"testing/synctest"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/ipc/attach"
)

func TestSilentCellsAreNotHealthy(t *testing.T) {
	for _, silent := range []api.CellInfo{{ID: "2", State: "suspect"}, {ID: "2", State: "alive", Unreached: true}} {
		status := &api.Status{
			Cells: []api.CellInfo{{ID: "1", State: "alive"}, silent},
			Workloads: []api.WorkloadStatus{{State: "ok", Replicas: 2, Ready: 2, Serving: 2, Instances: []api.InstanceInfo{
				{Cell: "1", State: "ready", Placed: true}, {Cell: "2", State: "ready", Placed: true},
			}}},
			Volumes: []api.VolumeStatus{{State: "ok", Owner: "2"}},
		}

		markUnknown(status, nil)
		if w := status.Workloads[0]; w.State != "unknown" || w.Ready != 1 || w.Serving != 1 ||
			w.Instances[1].State != "unknown" || status.Volumes[0].State != "unknown" || status.Cells[1].State == "alive" {
			t.Errorf("with %+v: %+v", silent, status)
		}
	}
}

func TestInstancesOfAReturningCellStayUnknownUntilItReports(t *testing.T) {
	began := time.Now()
	old := api.InstanceInfo{Cell: "2", State: "ready", Started: began.Add(-time.Hour)}
	restarted := api.InstanceInfo{Cell: "2", State: "ready", Started: began}
	statusOf := func(state api.MemberState, instance api.InstanceInfo) *api.Status {
		return &api.Status{
			Cells:     []api.CellInfo{{ID: "2", State: state}},
			Workloads: []api.WorkloadStatus{{Serving: 1, Instances: []api.InstanceInfo{instance}}},
		}
	}

	for name, c := range map[string]struct {
		instance   api.InstanceInfo
		after      time.Duration
		isMeasured bool
		serving    int
	}{
		"the old record":         {old, time.Second, false, 0},
		"a new start":            {restarted, time.Second, false, 1},
		"a survivor":             {old, time.Second, true, 1},
		"one that has no sample": {old, doubtMax, false, 1},
	} {
		hasMeasured := func(run, time.Time) bool { return c.isMeasured }
		doubted := doubts{}.next(statusOf("dead", old), began, hasMeasured)

		status := statusOf("alive", c.instance)
		markUnknown(status, doubted.next(status, began.Add(c.after), hasMeasured))
		if got := status.Workloads[0].Serving; got != c.serving {
			t.Errorf("%s: %d are serving, want %d", name, got, c.serving)
		}
	}
}

func TestUsageAndSnapshotsExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := New(Options{})
		status := &api.Status{Cells: []api.CellInfo{{ID: "1", State: "alive", Instances: 1}}}
		f.publish(Snapshot{Status: status, Time: time.Now()})
		_, added := f.Usage.plan(status)

		sample := func(milliseconds int64, pid int, cpu uint64) *float64 {
			usage := attach.Usage{UnixMilliseconds: milliseconds, Instances: []attach.InstanceUsage{
				{Key: "spread.web", PID: pid, CPUMicroseconds: &cpu},
			}}
			for _, b := range attach.Append(nil, attach.KindUsage, usage.Encode()) {
				f.Usage.receive(api.StreamEvent{Handle: added[0].Handle, Data: []byte{b}})
			}
			return f.Usage.Current()[0].Millicores
		}
		if sample(1000, 7, 1e6) != nil || *sample(3000, 7, 2e6) != 500 || sample(5000, 8, 9e6) != nil {
			t.Error("want a rate of 500 millicores, and none across a restart")
		}

		time.Sleep(sampleLifetime)
		for range historyPoints + 1 {
			f.Usage.record(time.Now())
		}

		if history := f.Usage.History("1"); len(history) != historyPoints || f.Usage.Current() != nil {
			t.Errorf("%d points, and the usage of a silent cell is %v", len(history), f.Usage.Current())
		}
		if expired, added := f.Usage.plan(status); len(expired) != 1 || len(added) != 1 {
			t.Errorf("the silent stream was not replaced: %v, %v", expired, added)
		}
		if f.Latest().Problem == "" {
			t.Error("an old snapshot is not stale")
		}
	})
}
