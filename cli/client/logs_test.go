package client

import (
	"strings"
	"testing"

	"colloid.net/ipc/api"
)

func TestReplicaReferences(t *testing.T) {
	status := &api.Status{
		Cells: []api.CellInfo{{ID: "00000000000000a1", Hostname: "one"}, {ID: "00000000000000b2", Hostname: "two"}},
		Workloads: []api.WorkloadStatus{{Key: "spread.web", Instances: []api.InstanceInfo{
			{Cell: "00000000000000a1"}, {Cell: "00000000000000a1", Slot: 1}, {Cell: "00000000000000b2", Slot: 2},
		}}},
	}

	for text, want := range map[string]string{
		"web": "web/0 web/1 web/2", "web/1": "web/1", "web@two": "web/2", "web@00000000000000a1": "web/0 web/1",
		"web/3": "!web/3 has no instance", "web@three": "!not found", "web/x": "!expected WORKLOAD/INDEX", "web/01": "!expected",
		"web/-1": "!expected", "web@": "!missing host", "web/": "!expected",
	} {
		r, err := ParseReference(text)
		var found []Replica
		if err == nil {
			found, err = r.Find(status, "spread.web")
		}

		var names []string
		for i := range found {
			names = append(names, found[i].Name())
		}

		if wantError, bad := strings.CutPrefix(want, "!"); bad {
			if err == nil || !strings.Contains(err.Error(), wantError) {
				t.Errorf("%s: %v", text, err)
			}
		} else if err != nil || strings.Join(names, " ") != want {
			t.Errorf("%s: %q %v", text, names, err)
		}
	}
}

func TestNumberWithSeveralInstances(t *testing.T) {
	status := &api.Status{Workloads: []api.WorkloadStatus{{Key: "spread.web", Instances: []api.InstanceInfo{
		{Cell: "a", State: "unreachable"}, {Cell: "b", State: "starting"}, {Cell: "c", State: "ready"},
	}}}}
	first := Reference{Workload: "web", Index: 0}
	if found, err := first.Find(status, "spread.web"); len(found) != 1 || found[0].Info.Cell != "c" {
		t.Errorf("got %v, %v; want the instance that serves", found, err)
	}

	status.Workloads[0].EveryCell = true
	if _, err := first.Find(status, "spread.web"); err == nil || !strings.Contains(err.Error(), "web@a") {
		t.Errorf("got %v, want a request to choose a cell", err)
	}
}
