package cell_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/workloads/runstate"
	"colloid.net/test/sim"
)

// The reason appears in status and explain on all cells. An unchanged reason is not republished, and pull progress
// stays local.
// Covers: F158.
func TestNotReadyReasonIsReplicated(t *testing.T) {
	w := cluster(t, sim.Options{Seed: 5, Cells: 2})
	digest(t, ask(t, w, w.Node(0), write(api.CodeSet, "spread.web", spec(t, 1), api.ExpectAbsent)))
	w.Run(10 * time.Second)
	var host, other *sim.Node

	for _, n := range w.Nodes() {
		if len(n.Running()) > 0 {
			host = n
		} else {
			other = n
		}
	}

	if host == nil || other == nil {
		t.Fatal("no cell runs the workload")
	}

	const reason = "http 80 /nope answers 404"
	says := func(n *sim.Node) (state, text string) {
		status := statusOf(t, w, n)
		if len(status.Workloads) != 1 || len(status.Workloads[0].Instances) != 1 {
			t.Fatalf("%+v", status.Workloads)
		}

		one := status.Workloads[0]
		explained := ask(t, w, n, cell.Request{Code: api.CodeExplain, Payload: []byte("spread.web")})
		if strings.Contains(string(explained.Payload), reason) != strings.Contains(one.Reason, reason) {
			t.Errorf("status reports %q, explain %s", one.Reason, explained.Payload)
		}

		return string(one.Instances[0].State), one.Instances[0].Reason + " | " + one.Reason
	}

	report := func(change func(*runstate.Actual)) {
		actual := host.Orchestrator().Instances("spread.web")[0]
		change(&actual)
		host.Input(func(now clock.Instant) { host.Cell().Do(now, func() { host.Orchestrator().HelperInstance(actual) }) })
		w.Run(time.Second)
	}

	for _, s := range []runstate.State{runstate.Starting, runstate.Unready} {
		report(func(a *runstate.Actual) { a.State, a.Reason, a.PID = s, reason, 7 })
		for _, n := range []*sim.Node{host, other} {
			if state, text := says(n); state != s.String() || strings.Count(text, reason) != 2 {
				t.Errorf("%v: %s, %s", s, state, text)
			}
		}

		value := func() []byte {
			register, _ := other.Cell().Store().Get([]byte(host.EndpointKey("spread.web")))
			return slices.Clone(register.Entries())
		}

		before := value()
		for range 5 {
			report(func(*runstate.Actual) {})
		}

		if string(before) != string(value()) {
			t.Errorf("%v: the same reason was written again", s)
		}
	}

	report(func(a *runstate.Actual) {
		a.State, a.Reason, a.PID = runstate.Starting, "pulls: 7 of 90 MiB", 0
		a.Fetching = true
	})
	if _, text := says(host); !strings.Contains(text, "7 of 90 MiB") {
		t.Error(text)
	}
	if _, text := says(other); strings.Contains(text, "MiB") {
		t.Error(text)
	}

	report(func(a *runstate.Actual) { a.State, a.Reason, a.PID = runstate.Ready, "", 7 })
	if state, text := says(other); state != "ready" || text != " | " {
		t.Errorf("%s, %s", state, text)
	}
}
