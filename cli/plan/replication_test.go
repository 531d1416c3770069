package plan

import (
	"strings"
	"testing"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

func threeNearCells() *api.Status {
	status := &api.Status{SyncCells: []string{"a", "b", "c"}}
	setRoundTrips(status, 1, 1)
	for _, id := range status.SyncCells {
		status.Cells = append(status.Cells, api.CellInfo{ID: id, Hostname: id, State: "alive", Runtimes: []string{"oci"}})
	}
	return status
}

// setRoundTrips sets the milliseconds between the cells a and b, and those from either to c.
func setRoundTrips(s *api.Status, pair, third int) {
	s.SyncRoundTrips = map[string]map[string]int{"a": {"b": pair, "c": third}, "b": {"a": pair, "c": third}, "c": {"a": third, "b": third}}
}

// choose returns the kind that the last workload of a file gets, and the findings.
func choose(t *testing.T, status *api.Status, stored, file string) (workload.Replication, string) {
	t.Helper()
	view := viewOf(t, stored)
	view.Status = status

	p := Make(view, goalOf(t, file))
	return p.Steps[len(p.Steps)-1].Spec.Replication, messagesOf(p)
}

func TestTheKindOfANewVolume(t *testing.T) {
	const isSync = "is synchronous"
	for _, test := range []struct {
		settings string
		change   func(*api.Status)
		want     string
	}{
		{"", func(*api.Status) {}, isSync},
		{"", func(s *api.Status) { s.Cells[2].State = "dead" }, isSync + ", but cannot start until three of its hosts are up (waiting for c)"},
		{"", func(s *api.Status) { s.SyncCells = s.SyncCells[:2] }, "fewer than three hosts"},
		{"", func(s *api.Status) { s.Cells[2].Drained = true }, isSync + "\n  Data saved"},
		{"", func(s *api.Status) { s.Cells[2].Revoked = true }, "the cluster has 2.\n  Add hosts with `colloid cells add"},
		{"", func(s *api.Status) { s.Cells = s.Cells[:2] }, "the cluster has 2.\n  Add hosts with `colloid cells add"},
		{"", func(s *api.Status) { s.Cells[2].Runtimes = []string{"wasm"} }, isSync + "\n  Data saved"},
		{"", func(s *api.Status) { s.SyncRoundTrips = nil }, "not measured"},
		{"constraint hostname!=b", func(*api.Status) {}, isSync + "\n  Data saved"},
		{"constraint hostname=b", func(*api.Status) {}, isSync + ", but cannot fail over while only one"},
		{"constraint hostname=d", func(*api.Status) {}, "can run the workload"},
		{"failover_after 10s", func(*api.Status) {}, isSync},
		{"replication_factor 1", func(*api.Status) {}, "has replication_factor 1"},
		{"volume logs /logs size=1gb", func(*api.Status) {}, "only some"},
	} {
		status := threeNearCells()
		test.change(status)
		kind, note := choose(t, status, "", "stateful db { volume data /data; "+test.settings+" }")
		if !strings.Contains(note, test.want) || (kind == workload.ReplicationSync) != strings.HasPrefix(test.want, isSync) {
			t.Errorf("%q: got %v and %q, want %q", test.settings, kind, note, test.want)
		}
	}
}

func TestDistanceSetsThePriceOfAVolume(t *testing.T) {
	runNothing := func(s *api.Status) {
		for i := range s.Cells[:2] {
			s.Cells[i].Runtimes, s.Cells[i].Forbidden = nil, []string{"oci", "process", "wasm"}
		}
	}

	// The followers of either near cell would be in the two other zones.
	addZones := func(s *api.Status) {
		s.Cells[0].Labels = map[string]string{"zone": "home"}
		s.Cells[1].Labels = s.Cells[0].Labels
		s.Cells = append(s.Cells, api.CellInfo{ID: "d", State: api.MemberAlive})
		s.SyncCells = append(s.SyncCells, "d")
		s.SyncRoundTrips["d"] = map[string]int{"a": 20, "b": 20, "c": 20}
	}

	for _, test := range []struct {
		pair, third int
		settings    string
		change      func(*api.Status)
		isSync      bool
		want        string
	}{
		{1, 1, "", nil, true, "about 1 ms"},
		{25, 25, "", nil, true, "about 25 ms.\n  To avoid that wait, set `replication snapshot`"},
		{35, 35, "", nil, true, "about 35 ms"},
		{36, 36, "", nil, false, "36 ms.\n  To accept that delay, set `replication sync`"},
		{1, 100, "", nil, true, "about 1 ms, or 100 ms while"},
		{1, 100, "constraint hostname!=c", nil, true, "about 1 ms, or 100 ms while"},
		{1, 100, "constraint hostname=c", nil, false, "100 ms"},
		{1, 100, "", runNothing, false, "100 ms"},
		{1, 30, "", addZones, true, "about 20 ms"},
	} {
		status := threeNearCells()
		setRoundTrips(status, test.pair, test.third)
		if test.change != nil {
			test.change(status)
		}

		kind, note := choose(t, status, "", "stateful db { volume data /data; "+test.settings+" }")
		if !strings.Contains(note, test.want) || (kind == workload.ReplicationSync) != test.isSync {
			t.Errorf("%d and %d ms: got %v and %q, want %q", test.pair, test.third, kind, note, test.want)
		}
	}
}

func TestAnExplicitSynchronousVolumeHasAPriceToo(t *testing.T) {
	status := threeNearCells()
	setRoundTrips(status, 80, 80)
	_, note := choose(t, status, "", "stateful db { replication sync; volume data /data }")
	if !strings.Contains(note, "about 80 ms") {
		t.Errorf("got %q", note)
	}
}

func TestAGroupKeepsItsKind(t *testing.T) {
	const plain = "stateful db { volume data /data }"
	withVolume := func(replication string) *api.Status {
		status := threeNearCells()
		status.Volumes = []api.VolumeStatus{{Name: "db-1", Replication: replication, Replicas: []api.VolumeReplica{{}}}}
		return status
	}

	for name, test := range map[string]struct {
		status *api.Status
		stored string
		isSync bool
	}{
		"a snapshot workload":    {threeNearCells(), plain, false},
		"a synchronous workload": {&api.Status{}, "stateful other { group db; replication sync; volume a /a }", true},
		"an unused snapshot":     {withVolume(""), "", false},
		"an unused synchronous":  {withVolume(api.ReplicationSync), "", true},
	} {
		kind, note := choose(t, test.status, test.stored, plain)
		if (kind == workload.ReplicationSync) != test.isSync || note != "" {
			t.Errorf("%s: got %v, %q", name, kind, note)
		}
	}
}

func TestAGroupHasOneKind(t *testing.T) {
	const first = "stateful db { replication sync; volume data /data }\n"
	kind, note := choose(t, &api.Status{}, "", first+"stateful backup { group db; volume data /data }")
	if note != "" || kind != workload.ReplicationSync {
		t.Errorf("a member without the setting got %v, %v", kind, note)
	}

	for _, settings := range []string{"replication snapshot", "max_loss 1h"} {
		goal := goalOf(t, first+"stateful backup { group db; volume data /data; "+settings+" }")
		if !has(Make(viewOf(t), goal), CodeInvalid) {
			t.Errorf("a member with %s was accepted", settings)
		}
	}
}

func TestApplyPromisesOnlySyncedWrites(t *testing.T) {
	for settings, want := range map[string]string{"": "last 5 seconds", "write_back=false; replication sync": "last 30 seconds"} {
		d := goalOf(t, "stateful db { volume data /data "+settings+" }").Workloads[0]
		_, note := volumeGroupsOf([]*Step{{Desired: d}})[0].chooseKind(threeNearCells())
		if !strings.Contains(note, want) {
			t.Errorf("%q: got %q, want %s of unsynced writes", settings, note, want)
		}
	}
}
