package sim

import (
	"slices"
	"testing"
	"time"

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

		until(t, w, time.Minute, "all cells to be active", func() bool {
			return !slices.ContainsFunc(w.nodes, func(n *Node) bool { return n.cell.Phase() != cell.Active })
		})
		until(t, w, 2*time.Minute, "the cluster to form", w.Formed)
	}
}
