package sim

import (
	"testing"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/store/schema"
)

// siteWithOneReplica returns a cluster that runs spread.web, and the machine that has its only replica.
func siteWithOneReplica(t *testing.T) (site, *Node) {
	s := newSite(t, 3, Machine{})
	s.apply("spread.web", func(w *workload.Spec) { w.Replicas = 1 })
	s.pass(30 * time.Second)
	return s, s.hosts("spread.web")[0]
}

// expectReadyOnlyOn fails unless every cell would send the requests for web to one machine, and to no other.
func expectReadyOnlyOn(t *testing.T, s site, host *Node) {
	t.Helper()
	for _, n := range s.nodes {
		found := false
		for _, e := range n.Orchestrator().Endpoints("web") {
			if e.State != schema.EndpointReady {
				continue
			}
			if e.Cell != host.ID() {
				t.Fatalf("n%d takes an instance on cell %s to be ready: %s", n.Index, e.Cell, s.describe())
			}
			found = true
		}

		if !found {
			t.Fatalf("n%d knows no ready instance: %s", n.Index, s.describe())
		}
	}
}

func TestReboot_LostInstanceDoesNotDisplaceItsReplacement(t *testing.T) {
	t.Parallel()
	s, first := siteWithOneReplica(t)
	first.PowerOff()
	s.pass(time.Minute)
	second := s.hosts("spread.web")[0]
	first.host.away = true // runnerd starts later than meshd
	first.Boot()

	for range 10 {
		s.pass(time.Second)
		expectReadyOnlyOn(t, s, second)
	}

	first.host.comeBack()
	s.pass(time.Minute)
	expectReadyOnlyOn(t, s, second)
}

func TestReboot_EachMoveAwayFromAnImagesVolumeIsAnAlarm(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3, Machine{})
	hook := startWebhook(s.World)
	for _, image := range []string{"a/db:1", "a/db:2"} {
		s.release("spread.db", image, time.Minute, func(w *workload.Spec) {
			w.Runtime = workload.RuntimeOCI
			w.ImageDigest = [32]byte{1}
			w.DockerCompatible = true
			w.ImageVolumes = []string{"/data"}
		})
		s.expectAlarms()
	}

	// The second move can bring it back to its older copy.
	for range 2 {
		host := s.hosts("spread.db")[0]
		host.PowerOff()
		s.pass(time.Minute)
		if hook.count("/data stays on ", false) != 1 {
			t.Fatalf("got %+v", hook.received)
		}

		host.Boot()
		s.pass(3 * time.Minute)
		s.expectAlarms(api.AlarmWorkloadFilesLeft)
		hook.received = nil
	}
}

func TestReboot_AReturningReplicaKnowsThatItHasRunElsewhere(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3, Machine{})
	const key = "spread.web"
	deploy := func(edit func(*workload.Spec)) {
		s.release(key, "a/web:1", time.Minute, func(w *workload.Spec) {
			w.Runtime, w.ImageDigest, w.DockerCompatible = workload.RuntimeOCI, [32]byte{1}, true
		}, edit)
	}

	// isOutdated reports whether runnerd would leave a layer that it had mounted at some time.
	isOutdated := func(n *Node, mounted time.Time) bool {
		for _, i := range n.host.instances {
			return i.ranElsewhere > uint64(mounted.Unix())
		}
		t.Fatalf("n%d has no instance: %s", n.Index, s.describe())
		return false
	}

	deploy(func(*workload.Spec) {})
	first := s.hosts(key)[0]
	mounted := first.cell.Host().Wall()
	first.PowerOff()
	s.pass(time.Minute)
	first.Boot()
	s.pass(time.Minute)

	for try := 0; s.hosts(key)[0] != first && try < 4; try++ {
		other := s.hosts(key)[0]
		other.PowerOff()
		s.pass(time.Minute)
		if s.hosts(key)[0] != first {
			other.Boot()
			s.pass(time.Minute)
		}
	}
	if !isOutdated(first, mounted) {
		t.Error("the replica would get its older files")
	}

	// The record on the dead host stays, and says that the replica runs there.
	mounted = first.cell.Host().Wall()
	deploy(func(w *workload.Spec) { w.Generation = 1 })
	if isOutdated(first, mounted) {
		t.Error("a restart would lose the replica's files")
	}

	deploy(func(w *workload.Spec) { w.Generation, w.Replicas = 1, 0 })
	deploy(func(w *workload.Spec) { w.Generation = 1 })
	if isOutdated(first, mounted) {
		t.Error("stop and start would lose the replica's files")
	}
}

func TestReboot_ReplicaMovesIfRunnerdDoesNotStart(t *testing.T) {
	t.Parallel()
	s, first := siteWithOneReplica(t)
	first.PowerOff()
	first.host.away = true
	first.Boot()
	s.pass(time.Minute)

	hosts := s.hosts("spread.web")
	if len(hosts) != 1 {
		t.Fatalf("the replica runs on %d machines: %s", len(hosts), s.describe())
	}

	expectReadyOnlyOn(t, s, hosts[0])
}
