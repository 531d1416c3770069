package sim

import (
	"encoding/binary"
	"slices"
	"testing"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
)

// Every host comes back from an image, with another machine ID. No cell then knows the key of any other.
func TestRestoredHostsFindEachOther(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(3) {
		w := form(t, Options{Seed: seed, Cells: 3})
		run(t, w, 2*time.Minute) // until the store is saved
		for _, n := range w.nodes {
			n.PowerOff()
			n.disk.predecessor = n.disk.identity
			n.disk.identify()
		}
		for _, n := range w.nodes {
			n.Boot()
		}

		// A cell that acts alone is active too, and takes the former identities for alive at first.
		isMissed := func(n *Node) bool {
			return slices.ContainsFunc(w.nodes, func(other *Node) bool { return other != n && other.cell.Members().Get(n.ID()) == nil })
		}
		until(t, w, time.Minute, "all cells to know the new identities", func() bool { return !slices.ContainsFunc(w.nodes, isMissed) })
		until(t, w, 2*time.Minute, "the cluster to form", w.Formed)
	}
}

func TestACopyOfTheOnlyHostWaitsForAnOperator(t *testing.T) {
	t.Parallel()
	s := site{form(t, Options{Seed: 1, Cells: 1}), t}
	s.apply("spread.web", nil)
	s.pass(2 * time.Minute) // until the store is saved

	n := s.Node(0)
	original := n.ID()
	n.PowerOff()
	n.disk.predecessor = n.disk.identity
	n.disk.identify()

	// The second boot no longer sees that the identity is new.
	for range 2 {
		n.PowerOff()
		n.Boot()
		s.pass(10 * time.Minute)
		s.expectAlarms(api.AlarmCellCopied, api.AlarmWorkloadUnavailable)
		if running := n.Running(); len(running) > 0 {
			t.Fatalf("the copy runs %v", running)
		}
	}

	n.Command(cell.Request{Code: api.CodeForget, Payload: binary.BigEndian.AppendUint64(nil, uint64(original))}, func(cell.Response) {})
	s.await("spread.web", 1, 2*time.Minute)
}
