package sim

import (
	"testing"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/mesh/seal"
)

// A committed join waits for the disk indefinitely. Timing out would leave memory and disk in different clusters and
// lose later writes.
// Covers: F4.
func TestCommittedJoinWaitsForSlowDisk(t *testing.T) {
	t.Parallel()
	w := world(t, Options{Seed: 3, Cells: 2})
	seed, joiner := w.Node(0), w.Node(1)
	seed.Boot()
	joiner.Boot()
	run(t, w, time.Second)
	joiner.disk.latency = 400 * time.Millisecond
	var replies []cell.Response
	joiner.connect(seed, false, func(r cell.Response) { replies = append(replies, r) })
	run(t, w, 100*time.Millisecond)
	joiner.disk.latency = 10 * time.Minute // for all later storage calls
	until(t, w, 20*time.Minute, "the new cluster to be saved", func() bool {
		return seal.ClusterID(joiner.disk.cluster.Key) == seed.cell.ClusterID()
	})
	if joiner.cell.ClusterID() != seed.cell.ClusterID() {
		t.Fatalf("the directory of n1 is in cluster %x, n1 in %x: %+v", seed.cell.ClusterID(), joiner.cell.ClusterID(), replies)
	}

	joiner.disk.latency = 2 * time.Millisecond
	until(t, w, 2*time.Minute, "the join ends", func() bool { return len(replies) == 1 })
	if replies[0].Status != api.OK {
		t.Errorf("%+v", replies[0])
	}
}

// After a crash just after a join, the old cluster's log entries must not count as a snapshot to act on.
// Covers: F7.
func TestPreviousClusterLogIsIgnored(t *testing.T) {
	t.Parallel()
	w := world(t, Options{Seed: 3, Cells: 2})
	seed, joiner := w.Node(0), w.Node(1)
	seed.Boot()
	joiner.Boot()
	run(t, w, time.Second)
	joiner.Set("spread.old", Spec(1, "/bin/old"), api.ExpectAny, nil)
	run(t, w, time.Second)
	joiner.connect(seed, true, nil)
	until(t, w, time.Minute, "the new cluster to be saved", func() bool {
		return seal.ClusterID(joiner.disk.cluster.Key) == seed.cell.ClusterID()
	})
	joiner.Kill()
	seed.Kill()
	if len(joiner.disk.writes) == 0 {
		t.Fatal("invalid test setup: the log is empty")
	}

	joiner.Boot()
	run(t, w, 10*time.Minute)
	if joiner.cell.Phase() != cell.Booting {
		t.Errorf("alone and without any state of its cluster, the cell is %v", joiner.cell.Phase())
	}

	seed.Boot()
	until(t, w, 5*time.Minute, "the key arrives", func() bool { entries, _ := value(seed, "spread.old"); return entries == 1 })
}
