package cli

import (
	"testing"

	"colloid.net/ipc/api"
)

func TestRevokeProtectsTheMajorityOfAVolume(t *testing.T) {
	volumes := []api.VolumeStatus{{Name: "db", Replicas: []api.VolumeReplica{
		{Cell: "up", Member: true, Reachable: true}, {Cell: "b", Member: true, Reachable: true}, {Cell: "down", Member: true},
	}}}
	for cell, want := range map[string]int{"up": 1, "down": 0, "unrelated": 0} {
		if got := volumesNeeding(volumes, cell); len(got) != want {
			t.Errorf("revoking %s endangers %v", cell, got)
		}
	}
}
