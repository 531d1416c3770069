package sim

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
)

// asEdge sends one of edged's requests and decodes the reply into result, unless that is nil.
func asEdge(t *testing.T, n *Node, code api.Code, request, result any) {
	t.Helper()
	payload, _ := json.Marshal(request)
	response := cell.Response{Status: api.Error}
	n.Command(cell.Request{Code: code, Payload: payload}, func(r cell.Response) { response = r })
	run(t, n.world, 2*time.Second)
	if response.Status != api.OK || result != nil && json.Unmarshal(response.Payload, result) != nil {
		t.Fatalf("command %#x: %+v", code, response)
	}
}

func TestIngressConvergesAfterAPartition(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 3})
	run(t, w, 20*time.Second)
	raw, _ := workload.Encode(&workload.Spec{
		Runtime: workload.RuntimeProcess, Replicas: 1, Image: "/bin/a", Ports: []workload.Port{{Host: 8080, Container: 8080}},
		Ingress: []workload.Ingress{{Host: "a.test", Port: 8080}},
	})

	w.Isolate(w.Node(2))
	for i, name := range []string{"a", "b"} {
		w.Node(2*i).Set("spread."+name, raw, api.ExpectAny, func(cell.Response) {})
		asEdge(t, w.Node(2*i), api.CodeEdgeShare, [][]byte{[]byte(name)}, nil)
	}

	w.Unite()
	run(t, w, 12*time.Minute) // longer than an unreferenced body is kept
	w.Node(0).PowerOff()
	var secrets [][]byte
	if asEdge(t, w.Node(1), api.CodeEdgeFetch, nil, &secrets); len(secrets) != 2 {
		t.Errorf("got the secrets %q", secrets)
	}

	asEdge(t, w.Node(1), api.CodeEdgeSync, api.EdgeReport{
		Edge:   api.Edge{Up: true, HTTP: []string{"[::]:80"}},
		Routes: map[string]api.RouteReport{"a.test": {Error: strings.Repeat("<", 2000)}},
	}, nil)

	for _, want := range [][]string{{"cannot get a certificate", "a.test of b is not served"}, {"is down", "no host accepts HTTP"}} {
		var status api.Status
		asEdge(t, w.Node(2), api.CodeStatus, 0, &status)
		if slices.ContainsFunc(want, func(text string) bool { return !strings.Contains(fmt.Sprint(status.Alarms), text) }) {
			t.Errorf("got the alarms %v, want %q", status.Alarms, want)
		}
		for _, alarm := range status.Alarms {
			if alarm.Route != "" && !alarm.Concerns("spread.a") && !alarm.Concerns("spread.b") {
				t.Errorf("the status of the route's workload would not show %+v", alarm)
			}
		}
		run(t, w, 10*time.Second)
	}
}

// countWithdrawals reports a healthy edge on n. When n answers, done gets the number of edges to withdraw from DNS.
func countWithdrawals(t *testing.T, n *Node, done func(count int)) {
	report, _ := json.Marshal(api.EdgeReport{Edge: api.Edge{Up: true, HTTP: []string{"[::]:80"}}})
	n.Command(cell.Request{Code: api.CodeEdgeSync, Payload: report}, func(r cell.Response) {
		var config api.EdgeConfig
		if err := json.Unmarshal(r.Payload, &config); err != nil {
			t.Errorf("the edge's configuration: %v", err)
		}

		count := 0
		for _, edge := range config.Edges {
			if config.Majority && (edge.Suspected || !edge.Up) {
				count++
			}
		}

		done(count)
	})
}

// A cell comes to suspect the others one at a time. In between, it must not take those that it has yet to probe for a
// majority.
func TestOnlyTheMajorityWithdrawsEdges(t *testing.T) {
	for _, split := range []struct{ cells, cutOff int }{{3, 1}, {4, 2}, {5, 1}, {5, 2}} {
		for seed := range uint64(3) {
			t.Run(fmt.Sprintf("%d of %d, seed %d", split.cutOff, split.cells, seed), func(t *testing.T) {
				t.Parallel()
				checkWithdrawals(t, Options{Seed: seed, Cells: split.cells}, split.cutOff)
			})
		}
	}
}

// checkWithdrawals cuts the first cutOff cells off, and checks what the edges on both sides are told.
func checkWithdrawals(t *testing.T, options Options, cutOff int) {
	w := form(t, options)
	run(t, w, 20*time.Second)

	most := make([]int, options.Cells) // by node, the most edges that it was told to withdraw at once
	watch := func(duration time.Duration) {
		const interval = 100 * time.Millisecond
		for range duration / interval {
			for i := range most {
				countWithdrawals(t, w.Node(i), func(count int) { most[i] = max(most[i], count) })
			}
			run(t, w, interval)
		}
	}

	watch(2 * time.Second)
	w.Partition(func(i int) int { return min(i/cutOff, 1) })
	watch(15 * time.Second)

	for i, got := range most {
		want := 0
		if isInMajority := i >= cutOff && 2*cutOff < options.Cells; isInMajority {
			want = cutOff
		}
		if got != want {
			t.Errorf("node %d was told to withdraw %d edges, want %d", i, got, want)
		}
	}
}

func TestEdgesExpectAnInstanceUnlessItIsStoppedOrKeepsCrashing(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3, Machine{})
	routed := func(spec *workload.Spec) {
		spec.Ports = []workload.Port{{Host: 8080, Container: 8080}}
		spec.Ingress = []workload.Ingress{{Host: "a.test", Port: 8080}}
	}
	isExpected := func() (expected bool) {
		s.first().Command(cell.Request{Code: api.CodeEdgeSync, Payload: []byte("{}")}, func(r cell.Response) {
			var config api.EdgeConfig
			expected = json.Unmarshal(r.Payload, &config) == nil && config.Routes[0].Expected
		})
		s.pass(100 * time.Millisecond)
		return expected
	}

	s.release("spread.web", "/bin/a", 30*time.Second, routed)
	s.hosts("spread.web")[0].PowerOff()
	for range 300 {
		if !isExpected() {
			t.Fatal("no instance is expected during a failover:", s.describe())
		}
	}

	s.apply("spread.web", func(spec *workload.Spec) { routed(spec); spec.Replicas = 0 })
	if s.pass(10 * time.Second); isExpected() {
		t.Error("an instance of a stopped workload is expected")
	}

	s.apply("spread.web", func(spec *workload.Spec) { routed(spec); spec.Image = imageCrashes })
	if s.pass(time.Minute); isExpected() {
		t.Error("an instance of a crashing workload is expected:", s.describe())
	}
}

func TestWrongRouteDelaysAFailoverButDoesNotPreventIt(t *testing.T) {
	t.Parallel()
	const open, closed = 8080, 9090
	s := newSite(t, 3, Machine{})
	for _, n := range s.nodes {
		n.host.ClosedPort = closed
	}

	routeTo := func(port uint16) {
		s.apply("spread.web", func(spec *workload.Spec) {
			spec.Ports = []workload.Port{{Host: open, Container: open}, {Host: closed, Container: closed}}
			spec.Ingress = []workload.Ingress{{Host: "a.test", Port: port}}
		})
	}
	expectReady := func(after time.Duration, want int) {
		t.Helper()
		if s.pass(after); len(s.hosts("spread.web")) != want {
			t.Fatalf("want %d ready instances: %s", want, s.describe())
		}
	}

	// A revision that has never been ready waits until its route is corrected.
	routeTo(closed)
	expectReady(80*time.Second, 0)
	routeTo(open)
	expectReady(20*time.Second, 1)

	routeTo(closed)
	expectReady(20*time.Second, 1)
	s.hosts("spread.web")[0].PowerOff()
	expectReady(30*time.Second, 0)
	expectReady(50*time.Second, 1)
}

func TestAnEdgeRestsOnlyWhileNothingChanges(t *testing.T) {
	t.Parallel()
	routed := func(w *workload.Spec) {
		w.Ports = []workload.Port{{Container: 80}}
		w.Ingress = []workload.Ingress{{Host: "a.test", Port: 80}}
	}
	s := newSwitchSite(t, 1, 3, Machine{}, routed)
	edge := s.hostOf(switchKey)
	report, _ := json.Marshal(api.EdgeReport{Edge: api.Edge{Up: true, HTTP: []string{"[::]:80"}}})

	send := func(payload []byte) (reply string) {
		edge.Command(cell.Request{Code: api.CodeEdgeSync, Payload: payload}, func(r cell.Response) { reply = string(r.Payload) })
		s.pass(20 * time.Millisecond)
		return strings.TrimSpace(reply)
	}
	rest := func() {
		t.Helper()
		for second := 0; !strings.Contains(send(report), "may_rest") || send(nil) != "true"; second++ {
			if s.pass(time.Second); second > 120 {
				t.Fatal("the edge never rests")
			}
		}
	}

	for _, c := range []struct {
		event string
		cause func()
	}{
		{"an update", func() { s.releaseVersion(1, routed) }},
		{"some time", func() { s.pass(3 * time.Second); send(nil); s.pass(3 * time.Second) }},
		{"a suspicion", func() {
			s.allBut(edge)[0].PowerOff()
			for !slices.ContainsFunc(edge.status().Cells, func(c api.CellInfo) bool { return c.Unreached || c.State != api.MemberAlive }) {
				send(report)
			}
		}},
	} {
		rest()
		c.cause()
		if got := send(nil); got != "false" {
			t.Errorf("after %s, a resting edge is told %q", c.event, got)
		}
	}
}
