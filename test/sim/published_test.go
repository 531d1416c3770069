package sim

import (
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/workloads/runstate"
)

func publishing(image string, port workload.Port) *workload.Spec {
	return &workload.Spec{Runtime: workload.RuntimeOCI, Replicas: 1, Image: image, Ports: []workload.Port{port}}
}

// On a single cell, only a port that the workload owns lets the new instance start beside the old one.
func TestOnlyPortsOfInstancesAreReserved(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		network            string
		hostMode, overlaps bool
	}{"every cell": {smallRange, false, true}, "mode=host": {smallRange, true, false}, "no cluster network": {"", false, false}} {
		t.Run(name, func(t *testing.T) {
			w := form(t, Options{Seed: 1, Cells: 1, NetworkRange: c.network})
			run(t, w, 5*time.Second)
			n, overlaps := w.Node(0), false
			for _, image := range []string{"registry.example/a", "registry.example/b"} {
				n.Set("spread.web", encoded(t, publishing(image, workload.Port{Host: 80, Container: 80, HostMode: c.hostMode})), 0, nil)
				until(t, w, 2*time.Minute, image, func() bool {
					ready := slices.DeleteFunc(n.host.sorted(), func(i *instance) bool { return i.state != runstate.Ready })
					overlaps = overlaps || len(ready) > 1
					return len(ready) == 1 && bare(ready[0].runs.Image) == image
				})
			}

			if overlaps != c.overlaps {
				t.Errorf("both revisions ran at once: %v, want %v", overlaps, c.overlaps)
			}
		})
	}
}

func TestSimultaneousClaimsOfAPortHaveOneWinner(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 2, NetworkRange: smallRange})
	run(t, w, 5*time.Second)
	spec := encoded(t, publishing("registry.example/a", workload.Port{Host: 80, Container: 80}))
	w.Node(0).Set("spread.b", spec, 0, nil)
	w.Node(1).Set("spread.a", spec, 0, nil)

	awaitWinner := func(key string) {
		until(t, w, time.Minute, key+" to get the port", func() bool {
			return !slices.ContainsFunc(w.nodes, func(n *Node) bool {
				return len(n.host.published.Workloads) != 1 || n.host.published.Workloads[0].Key != key
			})
		})
	}

	awaitWinner("spread.a")
	isAboutLoser := func(a api.Alarm) bool { return strings.Contains(a.Text, "the ports of b are not published") }
	if !slices.ContainsFunc(statusOf(t, w.Node(0)).Alarms, isAboutLoser) {
		t.Errorf("no alarm about the loser: %v", statusOf(t, w.Node(0)).Alarms)
	}

	w.Node(0).Delete("spread.a")
	awaitWinner("spread.b")
}
