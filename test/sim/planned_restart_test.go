package sim

import (
	"fmt"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/store/schema"
)

// restart announces a restart of meshd and keeps it down for a while, optionally together with volumed.
func (w *volumeWorld) restart(n *Node, volumed bool, down time.Duration) {
	exit := func() {
		if volumed {
			n.volumed.crash()
			w.After(down, n.volumed.connect)
		}
		w.Apply(Fault{Verb: Kill, Node: n.Index, For: down})
	}

	w.Tracef("* restart %d for %v", n.Index, down)
	n.Input(func(now clock.Instant) {
		n.cell.Do(now, func() { n.assembly.Restarts.Meshd(func() { w.After(0, exit) }) })
	})
}

// keepsWriting checks that owner is neither frozen, replaced nor suspected.
func (w *volumeWorld) keepsWriting(owner *Node, d time.Duration) {
	w.t.Helper()
	for began := w.now; w.now-began < d; w.pass(100 * time.Millisecond) {
		if w.writer() != owner {
			w.t.Fatalf("the workload was interrupted after %v", w.now-began)
		}

		for _, n := range w.nodes {
			if !n.Up() {
				continue
			}
			if m, _ := n.cell.Host().Member(owner.ID()); m.State > schema.Alive {
				w.t.Fatalf("the owner is %v after %v", m.State, w.now-began)
			}
		}
	}
}

func (w *volumeWorld) failsOver(owner *Node, limit time.Duration) {
	w.t.Helper()
	if w.pass(limit); w.writer() == nil || w.writer() == owner {
		w.t.Fatalf("no failover within %v", limit)
	}
}

func TestSlowRestartsInterruptNothing(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for cells := 2; cells <= 4; cells++ {
		t.Run(fmt.Sprint(cells), func(t *testing.T) {
			policy := workload.FailoverDefault
			if cells == 2 {
				policy = workload.FailoverAP
			}

			w := newVolumeWorld(t, 20, cells, policy, 0)
			if policy != workload.FailoverAP {
				w.spec.MaxLossSeconds = 60
			}

			owner := w.start()
			for _, n := range append([]*Node{owner}, w.nodes...) {
				w.restart(n, true, 40*time.Second)
				w.keepsWriting(owner, 43*time.Second)
			}

			for _, n := range w.nodes {
				w.restart(n, false, time.Duration(10+5*n.Index)*time.Second)
			}

			w.keepsWriting(owner, 35*time.Second)
			owner.PowerOff()
			w.failsOver(owner, 15*time.Second)
		})
	}
}

func TestRestartOfTheLastFollowerKeepsTheLease(t *testing.T) {
	t.Parallel()
	w := newVolumeWorld(t, 21, 3, workload.FailoverQuorum, 0)
	owner := w.start()
	w.nodes[(owner.Index+1)%3].PowerOff()
	w.pass(15 * time.Second)
	w.restart(w.nodes[(owner.Index+2)%3], true, 30*time.Second)
	w.keepsWriting(owner, time.Minute)
}

func TestUnfinishedRestartFailsOver(t *testing.T) {
	t.Parallel()
	w := newVolumeWorld(t, 22, 3, workload.FailoverQuorum, 0)
	w.spec.MaxLossSeconds = 60 // the owner may write during the extended lease
	owner := w.start()
	w.restart(owner, false, time.Hour)
	w.failsOver(owner, controller.RestartGrace+15*time.Second)
}

// The simulator fails the test if two cells write at once.
func TestExtendedPromiseSurvivesACrash(t *testing.T) {
	t.Parallel()
	w := newVolumeWorld(t, 23, 3, workload.FailoverQuorum, 0)
	w.spec.MaxLossSeconds = 90 // the replica that crashes remembers only an upper bound on its leases
	owner := w.start()
	w.restart(w.nodes[(owner.Index+1)%3], false, 3*time.Second)
	w.pass(2 * time.Second)
	w.isolate(owner)
	w.Apply(Fault{Verb: Crash, Node: (owner.Index + 2) % 3, For: time.Second})
	w.failsOver(owner, controller.RestartGrace+15*time.Second)
}
