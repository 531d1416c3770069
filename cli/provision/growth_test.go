package provision

import (
	"testing"

	"colloid.net/ipc/api"
)

func TestCopiesThatCannotBeComparedYetArePending(t *testing.T) {
	volume := api.VolumeStatus{
		Replication: api.ReplicationSync, State: api.VolumeDegraded, Owner: "a",
		Replicas: []api.VolumeReplica{{Cell: "a", Voter: true, HasData: true}},
	}
	if _, _, isPending := copyProgress(&api.Status{Volumes: []api.VolumeStatus{volume}}); !isPending {
		t.Error("the wait ends without having seen a copy")
	}
}
