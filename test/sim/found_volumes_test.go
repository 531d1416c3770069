package sim

import (
	"slices"
	"testing"
	"time"

	"colloid.net/internal/workload"
)

func TestUpdate_DoesNotWaitForAReplicaThatHasNeverStarted(t *testing.T) {
	t.Parallel()
	s := newSiteWith(t, Options{Cells: 3, Synchronous: true}, Machine{})
	s.pass(5 * time.Second)
	synchronous := func(w *workload.Spec) { w.Replication = workload.ReplicationSync }
	two := func(w *workload.Spec) { w.Replicas = 2 }
	s.release("stateful.db", "/bin/a", 30*time.Second, withVolume, synchronous)

	s.release("stateful.db", "/bin/a", 0, withVolume, synchronous, two)
	creates := func(n *Node) bool {
		owner, _ := s.hosts("stateful.db")[0].assembly.Volumes.Owner("stateful.db", 1)
		return owner == n.ID()
	}
	until(t, s.World, time.Minute, "the second volume", func() bool { return slices.ContainsFunc(s.nodes, creates) })
	s.nodes[slices.IndexFunc(s.nodes, creates)].PowerOff()

	s.release("stateful.db", "/bin/b", time.Minute, withVolume, synchronous, two)
	s.expectImages("stateful.db", "/bin/b")
}

func TestBoot_OutdatedOwnerOfAVolumeStopsNothing(t *testing.T) {
	t.Parallel()
	play(t, Scenario{Cells: 2}, `
		at 2s write 0 stateful.d replicas=1 image=/bin/a volume=true where=hostname=n1
		at 1m backup 0
		at 70s write 0 stateful.d replicas=1 image=/bin/a volume=true where=hostname=n0
		at 2m restore 0 for 5s`)
}

func TestOrder_FormerUserOfAVolumeIsAwaitedAlthoughItsNameReturns(t *testing.T) {
	t.Parallel()
	play(t, Scenario{Cells: 1}, `
		at 2s write 0 stateful.e replicas=1 image=/bin/lingers grace=100 volume=true shared=true
		at 20s delete 0 stateful.e
		at 25s write 0 stateful.d replicas=1 image=/bin/a volume=true shared=true
		at 30s write 0 stateful.e replicas=1 image=/bin/b where=disk=ssd`)
}

func TestUpdate_GoesOnAfterAReplicaThatHasPassedHasEnded(t *testing.T) {
	t.Parallel()
	s := newSite(t, 2, Machine{})
	everywhere := func(w *workload.Spec) { w.EveryCell = true }
	s.release("spread.agent", "/bin/a", time.Minute, everywhere)
	s.nodes[1].PowerOff()
	s.release("spread.agent", "/bin/b", time.Minute, everywhere, func(w *workload.Spec) { w.Restart = workload.RestartNever })
	s.finish("spread.agent", 1)

	s.nodes[1].Boot()
	s.pass(2 * time.Minute)
	s.expectImages("spread.agent", "/bin/b")
}

func TestQueue_IsNotIdleWhileAFinishedInstanceHasToMakeWay(t *testing.T) {
	t.Parallel()
	s := newSite(t, 1, Machine{})
	once := func(w *workload.Spec) {
		w.Restart = workload.RestartNever
		w.Ports = []workload.Port{{Host: 443, Container: 443}}
	}
	s.release("stateful.db", imageQuits, 20*time.Second, once, withVolume)

	eager := checkQueue()
	eager.Every = time.Millisecond
	s.AddChecker(eager)
	s.release("stateful.db", "/bin/b", 3*time.Second, once, withVolume)
}

// The update drops the volume and fits no host, so the instance that uses the volume stays.
func TestUpdate_StopsAPredecessorThatHasLostItsVolume(t *testing.T) {
	t.Parallel()
	play(t, Scenario{Cells: 3, Synchronous: true}, `
		at 2s write 0 stateful.d replicas=1 image=/bin/a volume=true where=hostname=n0
		at 40s write 0 stateful.d replicas=1 image=/bin/b where=disk=ssd
		at 1m partition 0|1,2 for 30s`)
}
