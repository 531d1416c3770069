package sim

import (
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

const synchronousKey = "stateful.sync"

// startSynchronous applies a workload with a synchronous volume, and waits until it writes to its replicas.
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

func TestAShutdownOfAllMachinesLetsTheOwnerSave(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(5) {
		w := form(t, Options{Seed: seed, Cells: 1 + int(seed%5), Synchronous: true})
		startSynchronous(t, w)

		w.shutDownAll()
		if w.Failure != nil || w.nodes[0].Up() {
			t.Errorf("the shutdown has failed: %v", w.Failure)
		}
	}
}

// In this run's final shutdown, a replica that has yet to start finds only hosts that are shutting down too.
func TestAReplicaDoesNotMoveBetweenHostsThatShutDown(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if err := Small(7604).Run(nil).Failure; err != nil {
		t.Fatal(err)
	}
}
