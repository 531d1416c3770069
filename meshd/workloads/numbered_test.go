package workloads

import (
	"testing"

	"colloid.net/ipc/api"
)

func TestInstanceNumbersAfterAFailover(t *testing.T) {
	for byNumber, want := range map[bool]string{false: "bdac", true: "dcba"} {
		got := ""
		for _, info := range numbered([]api.InstanceInfo{
			{Cell: "a", Slot: 0, State: "unreachable"}, {Cell: "b", Slot: 2, State: "ready"},
			{Cell: "c", Slot: 1, State: "unreachable"}, {Cell: "d", Slot: 0, State: "ready"},
		}, byNumber) {
			got += info.Cell
		}

		if got != want {
			t.Errorf("byNumber %v: the order of cells is %s, want %s", byNumber, got, want)
		}
	}
}

func TestSuccessorDoesNotShiftInstanceNumbers(t *testing.T) {
	got := numbered([]api.InstanceInfo{{Slot: 0, State: "starting"}, {Slot: 0, State: "ready"}, {Slot: 1, State: "ready"}}, true)
	if got[0].State != "ready" || got[1].Slot != 1 {
		t.Errorf("got %+v, want the serving instances of replicas 0 and 1 first", got)
	}
}
