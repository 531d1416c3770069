package sim

import (
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

func fromRegistry(w *workload.Spec) {
	w.Runtime = workload.RuntimeOCI
	w.Image = "registry.example/" + w.Image
}

func diskIsFull(*workload.Spec) string { return "no space left on device" }

// downtime lets time pass, and returns for how much of it a workload had no ready instance.
func (s site) downtime(key string, d time.Duration) (down time.Duration) {
	s.t.Helper()
	const step = 100 * time.Millisecond
	for range d / step {
		s.pass(step)
		if len(s.hosts(key)) == 0 {
			down += step
		}
	}
	return down
}

func (s site) allBut(n *Node) []*Node {
	return slices.DeleteFunc(slices.Clone(s.nodes), func(other *Node) bool { return other == n })
}

func TestDrain_DatabaseServesUntilItsTargetHasTheImage(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for name, failing := range map[string][]int{"slow": nil, "one fails": {0}, "the other fails": {1}, "both fail": {0, 1}} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t, 3, Machine{})
			s.release("stateful.db", "a", 30*time.Second, fromRegistry, withVolume)
			owner := s.hosts("stateful.db")[0]
			others := s.allBut(owner)
			for i, n := range others {
				clear(n.host.here)
				n.host.Fetch = 25 * time.Second
				if slices.Contains(failing, i) {
					n.host.Missing = diskIsFull
				}
			}

			s.first().Drain(owner, true)
			down := s.downtime("stateful.db", 80*time.Second)
			if len(failing) == len(others) {
				if notes := strings.Join(owner.Workload("stateful.db").Notes, "; "); !strings.Contains(notes, "has failed") {
					t.Errorf("status does not explain the wait: %q", notes)
				}

				others[1].host.Missing = nil
				down += s.downtime("stateful.db", 80*time.Second)
			}

			t.Log("down for", down)
			hosts := s.hosts("stateful.db")
			if down > 5*time.Second || len(hosts) != 1 || hosts[0] == owner || hosts[0].host.Missing != nil {
				t.Fatal(s.describe())
			}
		})
	}
}

func TestUpdate_ThatStopsFirstLeavesAHostThatCannotFetchIt(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	inEachCluster(t, func(s site) {
		s.release("spread.web", "a", 15*time.Second, fromRegistry, stopsFirst)
		s.hosts("spread.web")[0].host.Missing = diskIsFull
		s.release("spread.web", "b", 40*time.Second, fromRegistry, stopsFirst)
		s.expectImages("spread.web", "registry.example/b")
		s.expectState("spread.web", "ok")

		for _, n := range s.nodes {
			n.host.Missing = diskIsFull
		}
		s.release("spread.web", "c", 0, fromRegistry, stopsFirst)
		if down := s.downtime("spread.web", 130*time.Second); down > 0 {
			s.t.Fatalf("down for %v because of an image that no cell has", down)
		}
		s.expectState("spread.web", "stalled")
	})
}

func TestUpdate_TakesAVolumeFromAHostThatCannotFetchIt(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3, Machine{})
	s.release("stateful.db", "a", 20*time.Second, fromRegistry, withVolume)
	s.hosts("stateful.db")[0].host.Missing = diskIsFull
	s.release("stateful.db", "b", time.Minute, fromRegistry, withVolume)
	s.expectImages("stateful.db", "registry.example/b")
	s.expectState("stateful.db", "ok")
}

func TestStatus_WarnsOfServicesThatCompeteInAFailover(t *testing.T) {
	t.Parallel()
	s := newSite(t, 2, Machine{Memory: 1024})
	s.first().Drain(s.nodes[0], true)
	s.pass(time.Second)
	s.release("spread.a", "/bin/a", 0, needs400MiB)
	s.release("spread.b", "/bin/a", 15*time.Second, needs400MiB, func(w *workload.Spec) { w.Priority = 1 })
	s.first().Drain(s.nodes[0], false)
	s.release("spread.c", "/bin/a", 15*time.Second, needs400MiB, noFailover)

	alarms := slices.DeleteFunc(statusOf(t, s.first()).Alarms, func(a api.Alarm) bool { return a.Code != api.AlarmWorkloadNoFailover })
	if len(alarms) != 1 || !alarms[0].Concerns("spread.a") {
		t.Fatalf("want a warning about a, got %+v", alarms)
	}

	s.nodes[1].PowerOff()
	s.await("spread.b", 1, 2*time.Minute)
	s.expectImages("spread.a")
}

func TestDrain_FinishesWithAsManyReplicasAsHosts(t *testing.T) {
	t.Parallel()
	inEachCluster(t, func(s site) {
		s.release("spread.web", "/bin/a", 30*time.Second, threeReplicas, onHostPort)
		expect := func(drained *Node, want []*Node) {
			s.t.Helper()
			s.first().Drain(drained, true)
			s.pass(10 * time.Second)
			if !slices.Equal(s.hosts("spread.web"), want) {
				s.t.Fatal(s.describe())
			}
		}

		expect(s.nodes[0], s.nodes[1:3])
		expect(s.nodes[1], s.nodes[1:3]) // a second drain would exceed max_unavailable

		s.first().Drain(s.nodes[0], false)
		s.first().Drain(s.nodes[1], false)
		s.await("spread.web", 3, 30*time.Second)
	})
}

func TestDrain_PagesNobodyWhileTheServiceServes(t *testing.T) {
	t.Parallel()
	s := newSite(t, 2, Machine{})
	s.release("spread.web", "/bin/a", 30*time.Second, func(spec *workload.Spec) { spec.Replicas = 2 }, onHostPort)
	expectQuiet := func(d time.Duration) {
		t.Helper()
		for range d / (100 * time.Millisecond) {
			s.pass(100 * time.Millisecond)
			if status := statusOf(t, s.nodes[1]); status.NeedsHuman {
				t.Fatalf("alarms: %+v", status.Alarms)
			}
		}
	}

	s.first().Drain(s.nodes[0], true)
	expectQuiet(time.Minute)
	if len(s.hosts("spread.web")) != 1 {
		t.Fatal(s.describe())
	}

	s.first().Drain(s.nodes[0], false)
	expectQuiet(10 * time.Second)
	s.await("spread.web", 2, 30*time.Second)
}
