package sim

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
)

const switchKey = "spread.web"

func newSwitchSite(t *testing.T, seed uint64, cells int, machine Machine, edits ...func(*workload.Spec)) site {
	options := Scenario{Routing: true}.options(nil)
	options.Seed, options.Cells = seed, cells
	s := newSiteWith(t, options, machine)
	s.pass(15 * time.Second)
	s.releaseVersion(0, edits...)
	s.pass(20 * time.Second)
	return s
}

func (s site) releaseVersion(version int, edits ...func(*workload.Spec)) {
	s.t.Helper()
	inContainer := func(w *workload.Spec) { w.Runtime = workload.RuntimeOCI }
	s.release(switchKey, fmt.Sprint("registry.example/web:", version), 0, append(edits, inContainer)...)
}

// oldestAnswer returns the oldest version to which a running machine leads new connections, or -1 if one leads them nowhere.
func (s site) oldestAnswer() int {
	oldest := 1 << 30
	for _, client := range s.nodes {
		isServed := !client.Up()
		for _, n := range s.nodes {
			for _, i := range n.host.sorted() {
				var version int
				fmt.Sscanf(i.runs.Image, "registry.example/web:%d", &version)
				if client.Up() && client.bpfd.hasBackend(n.bpfd.address(i)) {
					oldest, isServed = min(oldest, version), true
				}
			}
		}
		if !isServed {
			return -1
		}
	}
	return oldest
}

// update deploys a version as `up -d` does, and checks meanwhile that no client returns to a version before the previous one.
func (s site) update(version int, limit time.Duration, edits ...func(*workload.Spec)) {
	s.t.Helper()
	s.releaseVersion(version, edits...)

	const step = 20 * time.Millisecond
	for waited := time.Duration(0); !s.first().Workload(switchKey).Switched; waited += step {
		if got := s.oldestAnswer(); got < version-1 || waited > limit {
			s.t.Fatalf("version %d answers after %v of the update to %d: %+v", got, waited, version, s.first().Workload(switchKey))
		}
		s.pass(step)
	}

	if got := s.oldestAnswer(); got != version {
		s.t.Fatalf("version %d answers after the switch to %d", got, version)
	}
}

func TestSwitch_NoHostLeadsToAnOlderVersionAfterwards(t *testing.T) {
	t.Parallel()
	for _, cells := range []int{1, 3} {
		for _, seed := range seeds(2) {
			s := newSwitchSite(t, seed, cells, Machine{})
			home := s.hostOf(switchKey)
			random := rand.New(rand.NewPCG(seed, 0))
			for _, n := range s.nodes {
				n.bpfd.delay = time.Duration(50+random.IntN(400)) * time.Millisecond
			}

			// The pauses let an update meet the probation, the end or the aftermath of the previous one.
			for version, pause := range []time.Duration{0, 0, 0, 0, 9, 10, 11, 15, time.Duration(random.IntN(13))} {
				s.update(version+1, 8*time.Second)
				s.pass(pause * time.Second)
			}

			s.pass(15 * time.Second)
			s.expectImages(switchKey, "registry.example/web:9")
			if s.hostOf(switchKey) != home {
				t.Errorf("seed %d: quick updates have moved the service", seed)
			}
		}
	}
}

func TestSwitch_WaitsForTheSlowestReachableHost(t *testing.T) {
	t.Parallel()
	s := newSwitchSite(t, 1, 3, Machine{})
	slow := s.nodes[1]
	if slow == s.hostOf(switchKey) {
		slow = s.nodes[2]
	}

	slow.bpfd.delay = 3 * time.Second
	s.update(1, 8*time.Second)

	slow.PowerOff()
	s.pass(30 * time.Second)
	s.update(2, 8*time.Second)
}

func TestSwitch_SecondUpdateAwaitsRoomBesideTheFirst(t *testing.T) {
	t.Parallel()
	large := func(w *workload.Spec) { w.MemoryMiB = 400 }
	s := newSwitchSite(t, 1, 1, Machine{Memory: 1000}, large)
	s.update(1, 8*time.Second, large)
	s.update(2, 20*time.Second, large)
}

func TestSwitch_FailedSecondUpdateLeavesTheTrafficWithTheFirst(t *testing.T) {
	t.Parallel()
	s := newSwitchSite(t, 1, 3, Machine{})
	home := s.hostOf(switchKey) // later, this would wait for the end of the probation
	s.update(1, 8*time.Second)

	home.host.StartDelay = time.Hour
	s.releaseVersion(2)
	for range 200 {
		s.pass(time.Second)
		if got := s.oldestAnswer(); got != 1 {
			t.Fatalf("version %d answers", got)
		}
	}
	s.expectImages(switchKey, "registry.example/web:1")
}

func TestSwitch_RollbackReturnsTheTrafficAtOnce(t *testing.T) {
	t.Parallel()
	s := newSwitchSite(t, 1, 3, Machine{})
	s.update(1, 8*time.Second)
	s.update(0, 4*time.Second)

	s.pass(15 * time.Second)
	s.expectImages(switchKey, "registry.example/web:0")
	s.expectTotals(2, 1)
}

func TestSwitch_StopDuringAProbationLeavesTheOldVersionWithoutClients(t *testing.T) {
	t.Parallel()
	lingers := func(w *workload.Spec) { w.Image, w.StopGraceSeconds = programRegistry+imageLingers, 20 }
	stopped := func(w *workload.Spec) { w.Replicas = 0 }

	for _, next := range []func(*workload.Spec){stopsFirst, stopped} {
		s := newSwitchSite(t, 1, 3, Machine{}, lingers)
		home := s.hostOf(switchKey)
		s.update(1, 8*time.Second)
		s.releaseVersion(2, next)

		for range 500 {
			s.pass(20 * time.Millisecond)
			if s.oldestAnswer() == 0 {
				t.Fatalf("the old version answers: %+v", s.first().Workload(switchKey))
			}
		}
		if !home.HasProcess(switchKey) {
			t.Fatal("the old version has not lingered")
		}
	}
}

func TestSwitch_EdgeGetsNoStandbyOnASuspectedHost(t *testing.T) {
	t.Parallel()
	routed := func(w *workload.Spec) {
		w.Ports = []workload.Port{{Container: 80}}
		w.Ingress = []workload.Ingress{{Host: "a.test", Port: 80}}
	}
	s := newSwitchSite(t, 1, 3, Machine{}, routed)
	home, edge := s.hostOf(switchKey), s.nodes[0]
	if edge == home {
		edge = s.nodes[1]
	}

	s.update(1, 8*time.Second, routed)
	s.pass(time.Second)
	home.PowerOff()

	var states []string
	report, _ := json.Marshal(api.EdgeReport{Edge: api.Edge{Up: true, HTTP: []string{"[::]:80"}}})
	for range 50 {
		edge.Command(cell.Request{Code: api.CodeEdgeSync, Payload: report}, func(r cell.Response) {
			var config api.EdgeConfig
			if json.Unmarshal(r.Payload, &config) != nil || len(config.Routes) == 0 {
				return
			}
			for _, e := range config.Routes[0].Endpoints {
				if e.Suspected {
					states = append(states, e.State)
				}
			}
		})
		s.pass(100 * time.Millisecond)
	}

	if !slices.Contains(states, api.EndpointEjected) || slices.Contains(states, api.EndpointDraining) {
		t.Errorf("the instances on the suspected host have had the states %q", states)
	}
}

func TestSwitch_WaitsForTheEdgesAndForAPortThatItCloses(t *testing.T) {
	t.Parallel()
	routed := func(w *workload.Spec) {
		w.Ports = []workload.Port{{Container: 80}}
		w.Ingress = []workload.Ingress{{Host: "a.test", Port: 80}}
	}
	s := newSwitchSite(t, 1, 2, Machine{}, routed)

	// exchange reports the states that the edge has been given, and takes the present ones if it follows.
	states := map[string]string{}
	exchange := func(follows bool) {
		report, _ := json.Marshal(api.EdgeReport{
			Edge: api.Edge{Up: true, HTTP: []string{"[::]:80"}}, Routes: map[string]api.RouteReport{"a.test": {States: states}},
		})
		s.nodes[1].Command(cell.Request{Code: api.CodeEdgeSync, Payload: report}, func(r cell.Response) {
			var config api.EdgeConfig
			if json.Unmarshal(r.Payload, &config) == nil && follows {
				for _, e := range config.Routes[0].Endpoints {
					states[e.ID] = e.State
				}
			}
		})
		s.pass(time.Second)
	}
	expect := func(want bool, when string) {
		t.Helper()
		if got := s.first().Workload(switchKey); got.Switched != want || len(got.Instances) != 2 {
			t.Fatalf("%s: %+v", when, got)
		}
	}

	exchange(true)
	published := func(w *workload.Spec) { w.Ports[0].Host = 8080 }
	s.releaseVersion(1, routed, published)
	for range 5 {
		exchange(false)
	}
	expect(false, "while the edge lags")

	exchange(true)
	exchange(true)
	expect(true, "once the edge has followed")

	for range 15 {
		exchange(true)
	}
	s.releaseVersion(2, routed)
	for range 7 {
		exchange(true)
	}
	expect(false, "while the old version has its port")
}
