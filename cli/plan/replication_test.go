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
	const isSync, isSnapshot, isRefused = "sync", "default", "refused"
	hosts := func(n int) func(*api.Status) { return func(s *api.Status) { s.Cells = s.Cells[:n] } }
	allowing := func(n int) func(*api.Status) { return func(s *api.Status) { s.SyncCells = s.SyncCells[:n] } }
	starting := func(s *api.Status) { s.SyncCells, s.SyncRefusals = nil, map[string]string{"a": "blockd is starting"} }

	for _, test := range []struct {
		settings   string
		change     func(*api.Status)
		kind, want string
	}{
		{"", hosts(1), isSync, "one copy"},
		{"", hosts(2), isSync, "Data saved"},
		{"", hosts(3), isSync, "Data saved"},
		{"", allowing(2), isSync, "Data saved"},
		{"", allowing(1), isRefused, "only a accepts"},
		{"", allowing(0), isSnapshot, "no host allows"},
		{"", starting, isRefused, "a: blockd is starting"},
		{"", func(s *api.Status) { s.Cells[2].State = "dead" }, isSync, "Data saved"},
		{"", func(s *api.Status) { s.Cells, s.Cells[1].State = s.Cells[:2], "dead" }, isSync, "waits until b returns or is removed"},
		{"", func(s *api.Status) {
			s.Cells, s.Cells[1].State = s.Cells[:2], "dead"
			s.SyncCells, s.SyncRefusals = s.SyncCells[:1], map[string]string{"b": "mountd is not running"}
		}, isSync, "waits until b returns"},
		{"", func(s *api.Status) { s.Cells[2].Drained = true }, isSync, "Data saved"},
		{"", func(s *api.Status) { s.Cells[2].Revoked = true }, isSync, "Data saved"},
		{"", func(s *api.Status) { s.SyncRoundTrips = nil }, isSync, "Data saved"},
		{"every=10s", hosts(3), isSync, "Data saved"},
		{"freeze=5s", hosts(1), isRefused, "set `replication snapshot`"},
		{"; max_loss 1h", hosts(3), isRefused, "set `replication snapshot`"},
		{"; volume logs /logs size=1gb", hosts(3), isRefused, "size= to all"},
		{"; constraint hostname=b", hosts(3), isSync, "cannot fail over while only one"},
		{"; constraint hostname=c", allowing(2), isRefused, "can run"},
		{"; constraint hostname=d", hosts(3), isSync, ""},
		{"; replication sync", allowing(1), isSync, ""},
		{"; replication_factor 1", allowing(1), isSync, "one copy"},
		{"; replication_factor 2; failover_after 20s", hosts(3), isSync, "Data saved"},
		{"; replication_factor 2; failover_after 20s", allowing(0), isRefused, "no effect"},
		{"; replication_factor 6", hosts(3), isRefused, "`replication snapshot`"},
	} {
		view := viewOf(t)
		view.Status = threeNearCells()
		test.change(view.Status)
		p := Make(view, goalOf(t, "stateful db { volume data /data "+test.settings+" }"))

		kind := isRefused
		if len(p.At(LevelRefuse)) == 0 {
			kind = p.Steps[0].Spec.Replication.String()
		}
		if kind != test.kind || !strings.Contains(messagesOf(p), test.want) {
			t.Errorf("%q: got %s and %q, want %s and %q", test.settings, kind, messagesOf(p), test.kind, test.want)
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
		want        string
	}{
		{1, 1, "", nil, "about 1 ms"},
		{25, 25, "", nil, "about 25 ms.\n  To avoid that wait, set `replication snapshot`"},
		{35, 35, "", nil, "about 35 ms"},
		{36, 36, "", nil, "about 36 ms"},
		{80, 1, "", func(s *api.Status) { s.Cells = s.Cells[:2] }, "about 80 ms"},
		{1, 100, "", nil, "about 1 ms, or 100 ms while"},
		{1, 100, "constraint hostname!=c", nil, "about 1 ms, or 100 ms while"},
		{1, 100, "constraint hostname=c", nil, "100 ms"},
		{1, 100, "", runNothing, "100 ms"},
		{1, 30, "", addZones, "about 20 ms"},
	} {
		status := threeNearCells()
		setRoundTrips(status, test.pair, test.third)
		if test.change != nil {
			test.change(status)
		}

		kind, note := choose(t, status, "", "stateful db { volume data /data; "+test.settings+" }")
		if !strings.Contains(note, test.want) || kind != workload.ReplicationSync {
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
		_, note, _ := volumeGroupsOf([]*Step{{Desired: d}})[0].chooseKind(threeNearCells())
		if !strings.Contains(note, want) {
			t.Errorf("%q: got %q, want %s of unsynced writes", settings, note, want)
		}
	}
}
