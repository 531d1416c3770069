package workloads

import (
	"testing"

	"colloid.net/ipc/api"
)

func TestInstanceNumbersAfterAFailover(t *testing.T) {
	for stateful, want := range map[bool]string{false: "bdac", true: "dcba"} {
		got := ""
		for _, info := range numbered([]api.InstanceInfo{
			{Cell: "a", Slot: 0, State: "unreachable"}, {Cell: "b", Slot: 2, State: "ready"},
			{Cell: "c", Slot: 1, State: "unreachable"}, {Cell: "d", Slot: 0, State: "ready"},
		}, stateful) {
			got += info.Cell
		}
		if got != want {
			t.Errorf("stateful %v: the order of cells is %s, want %s", stateful, got, want)
		}
	}
}
