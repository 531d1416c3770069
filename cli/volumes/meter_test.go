package volumes

import (
	"testing"
	"testing/synctest"
	"time"

	"colloid.net/cli/client"
	"colloid.net/ipc/api"
)

func TestMeterCountsOnlyReplicasThatCatchUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var m Meter
		var got uint64
		for step := range uint64(4) {
			v := api.VolumeStatus{Name: "db-0", Replication: "sync", Owner: "a", Serving: true, Replicas: []api.VolumeReplica{
				{Cell: "a", HasData: true, Current: true, AllocatedBytes: 1000 * step},
				{Cell: "b", HasData: true, AllocatedBytes: 500 + 10*step},
			}}
			got = m.Read(t.Context(), &client.Session{}, &api.Status{}, []api.VolumeStatus{v})
			time.Sleep(meterInterval)
		}

		if got != 20 {
			t.Errorf("counted %d bytes, want the 20 of the last two steps", got)
		}
	})
}
