package volumes

import (
	"testing"

	"colloid.net/ipc/api"
)

func TestADrainWaitsWhileTheMajorityNeedsTheCell(t *testing.T) {
	for _, caughtUp := range []bool{false, true} {
		replicas := []api.VolumeReplica{
			{Cell: "owner", Member: true, Voter: true, Current: true},
			{Cell: "drained", Member: true, Voter: true, Current: true},
			{Cell: "rebooted", Member: true, Voter: true, Current: caughtUp},
		}

		status := &api.Status{Volumes: []api.VolumeStatus{{Name: "db-0", Owner: "owner", Replicas: replicas}}}
		if left := VolumesOn(status, "drained"); (len(left) == 0) != caughtUp {
			t.Errorf("the third replica has caught up: %v; the drain waits for %q", caughtUp, left)
		}
	}
}
