package sim

import (
	"testing"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

const synchronousKey = "stateful.sync"

// startSynchronous applies a workload with a synchronous volume, and waits until it writes to three replicas.
func startSynchronous(t *testing.T, w *World) {
	t.Helper()
	raw, err := workload.Encode(&workload.Spec{Runtime: workload.RuntimeProcess, Image: "/bin/db", Stateful: true, Replicas: 1,
		Replication: workload.ReplicationSync, Volumes: []workload.Volume{{Name: "d", MountPath: "/d"}}})
	if err != nil {
		t.Fatal(err)
	}

	run(t, w, 5*time.Second) // until the cells know of each other's blockd
	w.nodes[0].Set(synchronousKey, raw, api.ExpectAny, nil)
	until(t, w, time.Minute, "the first write", func() bool { return w.volumes.group("sync-0").acknowledged > 0 })
	run(t, w, 2*time.Second)
}
