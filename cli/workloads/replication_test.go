package workloads

import (
	"strings"
	"testing"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

func threeNearCells() *api.Status {
	status := &api.Status{SyncCells: []string{"a", "b", "c"}, SyncNear: map[string][]string{"a": {"b", "c"}, "c": {"b"}}}
	for _, id := range status.SyncCells {
		status.Cells = append(status.Cells, api.CellInfo{ID: id, Hostname: id, State: "alive", Runtimes: []string{"oci"}})
	}
	return status
}

func desiredOf(t *testing.T, text string) (all []desired) {
	t.Helper()
	blocks, err := workload.Parse("test", []byte(strings.ReplaceAll(text, "{", "{ image example.com/db@sha256:"+strings.Repeat("1", 64)+";")))
	if err != nil {
		t.Fatal(err)
	}

	for _, block := range blocks {
		all = append(all, desired{key: block.Key(), spec: block.Spec})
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
		{"", func(s *api.Status) { s.Cells[2].State = "dead" }, isSync + ", but cannot fail over"},
		{"", func(s *api.Status) { s.SyncCells = s.SyncCells[:2] }, "fewer than three hosts"},
		{"", func(s *api.Status) { s.Cells[2].Drained = true }, isSync + ", but cannot fail over"},
		{"", func(s *api.Status) { s.Cells[2].Revoked = true }, "can run it"},
		{"", func(s *api.Status) { s.Cells[2].Runtimes = []string{"wasm"} }, "can run it"},
		{"", func(s *api.Status) { delete(s.SyncNear, "c") }, "round trip"},
		{"constraint hostname!=b", func(*api.Status) {}, "can run it"},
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

func TestAGroupKeepsItsKind(t *testing.T) {
	const plain = "stateful db { volume data /data }"
	stored := func(text string) map[string]*workload.Spec {
		d := desiredOf(t, text)[0]
		return map[string]*workload.Spec{d.key: d.spec}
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
		if err != nil || (all[0].spec.Replication == workload.ReplicationSync) != test.isSync || all[0].note != "" {
			t.Errorf("%s: got %v, %q, %v", name, all[0].spec.Replication, all[0].note, err)
		}
	}
}

func TestAGroupHasOneKind(t *testing.T) {
	const first = "stateful db { replication sync; volume data /data }\n"
	all := desiredOf(t, first+"stateful backup { group db; volume data /data }")
	if err := chooseReplication(nil, &api.Status{}, nil, all); err != nil || all[1].spec.Replication != workload.ReplicationSync {
		t.Errorf("a member without the setting got %v, %v", all[1].spec.Replication, err)
	}

	for _, settings := range []string{"replication snapshot", "max_loss 1h"} {
		all := desiredOf(t, first+"stateful backup { group db; volume data /data; "+settings+" }")
		if chooseReplication(nil, &api.Status{}, nil, all) == nil {
			t.Errorf("a member with %s was accepted", settings)
		}
	}
}

func TestApplyPromisesOnlySyncedWrites(t *testing.T) {
	for settings, want := range map[string]string{"": "about 5 s", "write_back=false; replication sync": "about 30 s"} {
		all := desiredOf(t, "stateful db { volume data /data "+settings+" }")
		volumeGroupsOf(all)[0].chooseKind(threeNearCells())
		if !strings.Contains(all[0].note, "loses no synced write, and otherwise "+want) {
			t.Errorf("%q: got %q, want %s of unsynced writes", settings, all[0].note, want)
		}
	}
}
