package sim

import (
	"slices"
	"testing"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

func stopsIn(seconds uint16) func(*workload.Spec) {
	return func(w *workload.Spec) { w.Image, w.StopGraceSeconds = imageLingers, seconds }
}

func dependsOn(name string) func(*workload.Spec) {
	return func(w *workload.Spec) { w.DependsOn = []workload.Dependency{{Name: name}} }
}

// expectStopOrder fails the test if one of the services gets its stop signal while an earlier one has a process on a machine.
func (s site) expectStopOrder(n *Node, keys ...string) {
	n.host.Signalled = func(key string) {
		earlier := keys[:max(0, slices.Index(keys, key))]
		if i := slices.IndexFunc(earlier, n.HasProcess); i >= 0 {
			s.t.Errorf("%s is stopped before %s, which depends on it", key, earlier[i])
		}
	}
}

// awaitDeparture waits until services serve on one other machine, and returns how long that has taken.
func (s site) awaitDeparture(from *Node, keys ...string) time.Duration {
	s.t.Helper()
	began := s.now
	until(s.t, s.World, 2*time.Minute, "the exits", func() bool { return !slices.ContainsFunc(keys, from.HasProcess) })
	s.hostOf(keys...)
	return s.now - began
}

func TestShutdown_AProjectDoesNotWaitForASlowNeighbour(t *testing.T) {
	eachSite(t, 3, Machine{}, func(s site) {
		s.addService("other", "spread", "worker", stopsIn(30), onEveryCell)
		keys := s.addShop("p")
		n := s.hostOf(keys...)
		s.pass(20 * time.Second)

		n.ShutDown()
		if took := s.awaitDeparture(n, keys...); took > 3*time.Second {
			s.t.Errorf("the project is back after %v", took)
		}
	})
}

func TestShutdown_APinnedServiceStays(t *testing.T) {
	eachSite(t, 3, Machine{}, func(s site) {
		s.addService("other", "spread", "worker", stopsIn(30), onEveryCell)
		db := s.addService("p", "stateful", "db", func(w *workload.Spec) { w.NoFailover = true })
		n := s.hostOf(db)
		s.pass(20 * time.Second)

		n.ShutDown()
		s.pass(time.Minute)
		if s.isServing(db) {
			s.t.Error("the service has moved")
		}
	})
}

// The lead leaves at once, which is a reason to replace the other members. Their host must still stop them in its own order.
func TestShutdown_AChainStopsInOrderAfterItsLeadHasLeft(t *testing.T) {
	t.Parallel()
	for _, kinds := range [][2]string{{"stateful", "stateful"}, {"stateful", "spread"}, {"spread", "stateful"}, {"spread", "spread"}} {
		t.Run(kinds[0]+" on "+kinds[1], func(t *testing.T) {
			eachSite(t, 3, Machine{}, func(s site) {
				keys := []string{
					s.addService("p", "spread", "worker", stopsIn(10), dependsOn("p-api")),
					s.addService("p", kinds[0], "api", stopsIn(3), dependsOn("p-queue")),
					s.addService("p", kinds[1], "queue", stopsIn(3)),
					s.addService("p", "stateful", "a-lead"),
				}
				n := s.hostOf(keys...)
				s.pass(20 * time.Second)

				s.expectStopOrder(n, keys[:3]...)
				n.ShutDown()
				s.awaitDeparture(n, keys...)
			})
		})
	}
}

func TestDrain_AServerStopsBeforeItsDatabase(t *testing.T) {
	eachSite(t, 3, Machine{}, func(s site) {
		db := s.addService("p", "stateful", "db")
		n := s.hostOf(db)
		s.pass(20 * time.Second)

		// The destination is still fetching the image of the server, so the handover of the database begins first.
		for _, other := range s.allBut(n) {
			other.host.Fetch = 10 * time.Second
		}
		server := s.addService("p", "stateful", "server", stopsIn(2), dependsOn("p-db"), func(w *workload.Spec) {
			w.Runtime, w.Image = workload.RuntimeOCI, programRegistry+w.Image
		})
		s.hostOf(server, db)

		s.expectStopOrder(n, server, db)
		s.first().Drain(n, true)
		s.awaitDeparture(n, server, db)
	})
}

// busyEdges always have an open request.
type busyEdges struct{}

func (busyEdges) StillRoute(string, string, uint16, uint64) bool { return false }
func (busyEdges) HasRequests(string, uint16, uint64) bool        { return true }

func TestUpdate_TheOldInstanceFinishesItsRequestsUnlessSomethingWaits(t *testing.T) {
	t.Parallel()
	const key = "spread.web"
	for name, interrupt := range map[string]func(site, *Node){
		"nothing":    nil,
		"a drain":    func(s site, n *Node) { s.first().Drain(n, true) },
		"a shutdown": func(_ site, n *Node) { n.ShutDown() },
		"a stop":     func(s site, _ *Node) { s.release(key, "/bin/b", 0, func(w *workload.Spec) { w.Replicas = 0 }) },
		"stop_first": func(s site, _ *Node) { s.release(key, "/bin/c", 0, stopsFirst) },
	} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t, 2, Machine{})
			for _, n := range s.nodes {
				n.Orchestrator().SetEdges(busyEdges{})
			}

			s.release(key, "/bin/a", 15*time.Second)
			old := s.started[key][0]
			s.release(key, "/bin/b", 20*time.Second)
			isFinishing := func(i api.InstanceInfo) bool { return i.Finishing }
			if !old.holds() || !slices.ContainsFunc(s.first().Workload(key).Instances, isFinishing) {
				t.Fatalf("the old instance does not stay for its requests: %+v", s.first().Workload(key))
			}

			limit := workload.RequestsWait
			if interrupt != nil {
				interrupt(s, old.node)
				limit = 5 * time.Second
			}
			until(t, s.World, limit, "the exit of the old instance", func() bool { return !old.holds() })
		})
	}
}
