package workloads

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

func desiredOf(t *testing.T, text string) (all []Desired) {
	t.Helper()
	blocks, err := workload.Parse("test", []byte(strings.ReplaceAll(text, "{", "{ image example.com/db@sha256:"+strings.Repeat("1", 64)+";")))
	if err != nil {
		t.Fatal(err)
	}

	for _, block := range blocks {
		all = append(all, Desired{Key: block.Key(), Spec: block.Spec})
	}

	return all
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
		all := desiredOf(t, "stateful db { volume data /data; "+test.settings+" }")
		kind := volumeGroupsOf(all)[0].chooseKind(status)
		if !strings.Contains(all[0].note, test.want) || (kind == workload.ReplicationSync) != strings.HasPrefix(test.want, isSync) {
			t.Errorf("%q: got %v and %q, want %q", test.settings, kind, all[0].note, test.want)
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

		all := desiredOf(t, "stateful db { volume data /data; "+test.settings+" }")
		kind := volumeGroupsOf(all)[0].chooseKind(status)
		if !strings.Contains(all[0].note, test.want) || (kind == workload.ReplicationSync) != test.isSync {
			t.Errorf("%d and %d ms: got %v and %q, want %q", test.pair, test.third, kind, all[0].note, test.want)
		}
	}
}

func TestAnExplicitSynchronousVolumeHasAPriceToo(t *testing.T) {
	status := threeNearCells()
	setRoundTrips(status, 80, 80)
	all := desiredOf(t, "stateful db { replication sync; volume data /data }")
	if err := chooseReplication(nil, status, nil, all); err != nil || !strings.Contains(all[0].note, "about 80 ms") {
		t.Errorf("got %q, %v", all[0].note, err)
	}
}

func TestAGroupKeepsItsKind(t *testing.T) {
	const plain = "stateful db { volume data /data }"
	stored := func(text string) map[string]*workload.Spec {
		d := desiredOf(t, text)[0]
		return map[string]*workload.Spec{d.Key: d.Spec}
	}

	withVolume := func(replication string) *api.Status {
		status := threeNearCells()
		status.Volumes = []api.VolumeStatus{{Name: "db-1", Replication: replication, Replicas: []api.VolumeReplica{{}}}}
		return status
	}

	for name, test := range map[string]struct {
		status *api.Status
		stored map[string]*workload.Spec
		isSync bool
	}{
		"a snapshot workload":    {threeNearCells(), stored(plain), false},
		"a synchronous workload": {&api.Status{}, stored("stateful other { group db; replication sync; volume a /a }"), true},
		"an unused snapshot":     {withVolume(""), nil, false},
		"an unused synchronous":  {withVolume(api.ReplicationSync), nil, true},
	} {
		all := desiredOf(t, plain)
		err := chooseReplication(nil, test.status, test.stored, all)
		if err != nil || (all[0].Spec.Replication == workload.ReplicationSync) != test.isSync || all[0].note != "" {
			t.Errorf("%s: got %v, %q, %v", name, all[0].Spec.Replication, all[0].note, err)
		}
	}
}

func TestAGroupHasOneKind(t *testing.T) {
	const first = "stateful db { replication sync; volume data /data }\n"
	all := desiredOf(t, first+"stateful backup { group db; volume data /data }")
	if err := chooseReplication(nil, &api.Status{}, nil, all); err != nil || all[1].Spec.Replication != workload.ReplicationSync {
		t.Errorf("a member without the setting got %v, %v", all[1].Spec.Replication, err)
	}

	for _, settings := range []string{"replication snapshot", "max_loss 1h"} {
		all := desiredOf(t, first+"stateful backup { group db; volume data /data; "+settings+" }")
		if chooseReplication(nil, &api.Status{}, nil, all) == nil {
			t.Errorf("a member with %s was accepted", settings)
		}
	}
}

func TestApplyPromisesOnlySyncedWrites(t *testing.T) {
	for settings, want := range map[string]string{"": "last 5 seconds", "write_back=false; replication sync": "last 30 seconds"} {
		all := desiredOf(t, "stateful db { volume data /data "+settings+" }")
		volumeGroupsOf(all)[0].chooseKind(threeNearCells())
		if !strings.Contains(all[0].note, want) {
			t.Errorf("%q: got %q, want %s of unsynced writes", settings, all[0].note, want)
		}
	}
}
