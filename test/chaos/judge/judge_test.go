package judge

import (
	"slices"
	"testing"
	"time"

	"colloid.net/ipc/api"
)

func at(seconds int64) time.Time { return time.Unix(1000+seconds, 0) }

var (
	allWell = &api.Status{}
	pending = &api.Status{Workloads: []api.WorkloadStatus{{Key: "spread.web", Replicas: 1}}}
	alarmed = &api.Status{NeedsHuman: true, Alarms: []api.Alarm{{Severity: "critical", Text: "fire"}}}
)

func TestHistories(t *testing.T) {
	for _, test := range []struct {
		name   string
		broken []Promise
		play   func(*Judge)
	}{
		{"a write is lost", []Promise{Durable}, func(j *Judge) {
			j.Acknowledged("orders", "a", at(1))
			j.Listed("orders", []string{"a"}, at(2))
			j.Listed("orders", []string{"b"}, at(3))
			j.Listed("orders", []string{"b"}, at(4))
		}},
		{"a write overtakes the listing", nil, func(j *Judge) {
			j.Acknowledged("orders", "a", at(2))
			j.Listed("orders", nil, at(1))
		}},
		{"a write after the backup is lost", nil, func(j *Judge) {
			j.Acknowledged("orders", "a", at(3))
			j.Forgive(at(2))
			j.Listed("orders", nil, at(4))
		}},
		{"a write before the backup is lost", []Promise{Durable}, func(j *Judge) {
			j.Acknowledged("orders", "a", at(1))
			j.Forgive(at(2))
			j.Listed("orders", nil, at(4))
		}},

		{"an unknown version serves", []Promise{Effective}, func(j *Judge) { j.Served("1", at(1)) }},
		{"a replaced version serves", []Promise{Effective}, func(j *Judge) {
			j.Requested("1")
			j.Requested("2")
			j.Deployed("2", at(5))
			j.Served("1", at(6))
			j.Served("1", at(7))
		}},
		{"versions overlap during an update and a rollback", nil, func(j *Judge) {
			j.Requested("1")
			j.Requested("2")
			j.Deployed("2", at(5))
			j.Served("1", at(4))
			j.Requested("1")
			j.Served("1", at(6))
			j.Served("2", at(7))
		}},

		{"status misses an outage", []Promise{Truthful}, func(j *Judge) {
			j.Answered("pages", at(0), at(0), false)
			j.Answered("orders", at(10), at(10), true)
			j.Answered("pages", at(29), at(29), false)
			j.Reported(allWell, at(30))
		}},
		{"status reports an outage in time", nil, func(j *Judge) {
			j.Answered("pages", at(0), at(0), false)
			j.Reported(allWell, at(29))
			j.Reported(alarmed, at(30))
			j.Reported(alarmed, at(200))
			j.Answered("pages", at(201), at(201), true)
			j.Reported(allWell, at(202))
		}},
		{"a restore takes minutes", nil, func(j *Judge) {
			j.BeginFault()
			j.Answered("pages", at(0), at(0), false)
			j.Reported(&api.Status{Workloads: []api.WorkloadStatus{{Key: "spread.web", Restoring: true}}}, at(200))
			j.Reported(pending, at(205))
		}},
		{"a service fails during the restore of another", []Promise{Truthful}, func(j *Judge) {
			j.BeginFault()
			j.Answered("pages", at(0), at(0), false)
			j.Reported(&api.Status{Workloads: []api.WorkloadStatus{{Key: "stateful.files", Restoring: true}}}, at(200))
		}},
		{"the site stays down after a restore", []Promise{Truthful}, func(j *Judge) {
			j.BeginFault()
			j.Answered("pages", at(0), at(0), false)
			j.Reported(&api.Status{Workloads: []api.WorkloadStatus{{Key: "spread.web", Restoring: true}}}, at(200))
			j.Reported(allWell, at(201))
			j.Answered("pages", at(220), at(220), false)
			j.Reported(allWell, at(230))
		}},
		{"status ends its alarm too early", []Promise{Truthful}, func(j *Judge) {
			j.Answered("pages", at(0), at(0), false)
			j.Reported(alarmed, at(50))
			j.Reported(allWell, at(55))
			j.Answered("pages", at(56), at(56), false)
			j.Reported(allWell, at(57))
		}},
		{"status shows a service as down, and then raises an alarm", nil, func(j *Judge) {
			j.Answered("pages", at(0), at(0), false)
			j.Reported(pending, at(89))
			j.Reported(alarmed, at(90))
		}},
		{"status shows a service as down, but raises no alarm", []Promise{Truthful}, func(j *Judge) {
			j.Answered("pages", at(0), at(0), false)
			j.Reported(pending, at(90))
		}},
		{"a false alarm lasts", []Promise{Truthful}, func(j *Judge) {
			j.Reported(alarmed, at(0))
			j.Reported(alarmed, at(60))
		}},
		{"an alarm clears soon after the repair", nil, func(j *Judge) {
			j.BeginFault()
			j.Reported(alarmed, at(0))
			j.Reported(alarmed, at(100))
			j.EndFault()
			j.Reported(alarmed, at(110))
			j.Reported(allWell, at(120))
			j.Reported(alarmed, at(200))
		}},

		{"no cell returns", []Promise{Protected}, func(j *Judge) { j.Check(Protected, FullProtection(allWell, 3, 0)) }},
	} {
		t.Run(test.name, func(t *testing.T) {
			var reported []Promise
			j := New(func(broken Promise, _ string) { reported = append(reported, broken) })
			j.Needs("pages", "web")
			test.play(j)

			if !slices.Equal(reported, test.broken) {
				t.Errorf("reported %q, want %q", reported, test.broken)
			}
			for _, promise := range Promises {
				if err := j.Verdict(promise); (err != nil) != slices.Contains(test.broken, promise) {
					t.Errorf("verdict on %q: %v", promise, err)
				}
			}
		})
	}
}

func TestOutageIsSplitBetweenEvents(t *testing.T) {
	j := New(nil)
	j.Answered("pages", at(0), at(0), false)
	j.Answered("pages", at(2), at(2), true)
	j.Answered("pages", at(7), at(7), false)
	first := j.TakeOutages(at(10))["pages"]
	j.Answered("pages", at(11), at(11), false)
	j.Answered("pages", at(12), at(14), true)
	second := j.TakeOutages(at(20))["pages"]

	if first != (Outage{2, 5 * time.Second, 0}) || second != (Outage{1, 4 * time.Second, 2 * time.Second}) {
		t.Errorf("the outages are %v and %v", first, second)
	}
}

func TestFullProtection(t *testing.T) {
	sound := func() *api.Status {
		return &api.Status{
			Cells:     slices.Repeat([]api.CellInfo{{State: "alive", InPlacement: true}}, 3),
			Workloads: []api.WorkloadStatus{{Key: "spread.web", Replicas: 2, Ready: 2}, {Key: "job.migrate", Replicas: 1}},
			Volumes: []api.VolumeStatus{
				{State: "ok", Replication: "sync", Failover: "quorum", Replicas: make([]api.VolumeReplica, 3)},
			},
		}
	}
	if err := FullProtection(sound(), 3, 1); err != nil {
		t.Fatal(err)
	}

	for name, weaken := range map[string]func(*api.Status){
		"a dead cell":        func(s *api.Status) { s.Cells[0].State = "dead" },
		"a drained cell":     func(s *api.Status) { s.Cells[0].InPlacement = false },
		"a missing instance": func(s *api.Status) { s.Workloads[0].Ready = 1 },
		"a missing volume":   func(s *api.Status) { s.Volumes = nil },
		"a degraded volume":  func(s *api.Status) { s.Volumes[0].State = "degraded" },
		"a snapshot volume":  func(s *api.Status) { s.Volumes[0].Replication = "" },
		"no failover":        func(s *api.Status) { s.Volumes[0].Failover = "none" },
		"two replicas":       func(s *api.Status) { s.Volumes[0].Replicas = s.Volumes[0].Replicas[:2] },
		"a call for help":    func(s *api.Status) { s.NeedsHuman = true },
	} {
		status := sound()
		weaken(status)
		if FullProtection(status, 3, 1) == nil {
			t.Errorf("%s counts as full protection", name)
		}
	}
}

func TestLongWaitIsDowntimeButNoFailedRequest(t *testing.T) {
	j := New(nil)
	j.Delayed("articles", at(0))
	failing := j.Failing()
	j.Answered("articles", at(0), at(9), true)

	if got := j.TakeOutages(at(10))["articles"]; len(failing) != 1 || got != (Outage{0, 9 * time.Second, 9 * time.Second}) {
		t.Errorf("%v were failing, with the outage %v", failing, got)
	}
}
