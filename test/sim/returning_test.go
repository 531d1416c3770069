package sim

import (
	"slices"
	"testing"
	"time"

	"colloid.net/ipc/api"
)

func TestStatus_OldInstancesOfAReturningHostAreNotReady(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3, Machine{})
	s.release("spread.web", "/bin/a", 15*time.Second, threeReplicas)

	lost := s.hosts("spread.web")[0]
	others := slices.DeleteFunc(slices.Clone(s.nodes), func(n *Node) bool { return n == lost })
	lost.PowerOff()
	s.pass(time.Minute)

	lost.Boot()
	isReadyThere := func(i api.InstanceInfo) bool { return i.Cell == lost.ID().String() && i.State == api.InstanceReady }
	for range 5000 {
		s.pass(time.Millisecond)
		for _, n := range others {
			if w := n.Workload("spread.web"); slices.ContainsFunc(w.Instances, isReadyThere) && !lost.HasProcess("spread.web") {
				t.Fatalf("n%d shows %+v", n.Index, w)
			}
		}
	}

	s.pass(time.Minute)
	s.expectStatus("spread.web", "ok", "", false)
}
