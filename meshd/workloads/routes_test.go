package workloads

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/meshd/controller/controllertest"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/runstate"
)

// routedInstance returns a cell's supervisor, and a workload with a route to port 3000 that has one instance there.
func routedInstance(actual runstate.Actual) (*controllertest.Host, *supervisor, *workloadView, *localInstance) {
	host := controllertest.New(1)
	view := &workloadView{spec: &workload.Spec{Ingress: []workload.Ingress{{Host: "example.com", Port: 3000}}}}
	l := view.localOf(0, 0)
	l.actual, l.reported, l.since = actual, true, host.Now()
	return host, &supervisor{localCell: &localCell{host: host, self: 1}}, view, l
}

type fakeEdges struct{ stillRoute bool }

func (e fakeEdges) StillRoute(string, string, uint16, uint64) bool { return e.stillRoute }
func (fakeEdges) HasRequests(string, uint16, uint64) bool          { return false }

func TestAWrongRouteCannotKeepAProvenRevisionDown(t *testing.T) {
	for isProven, want := range map[bool][]uint16{false: {3000}, true: nil} {
		host, sv, view, l := routedInstance(runstate.Actual{State: runstate.Starting, PID: 7})
		view.records = []*record{{cell: 1}}
		view.records[0].Instances = []schema.EndpointInstance{{Proven: isProven}}
		if got := sv.routePorts(view, l); len(got) != 1 {
			t.Errorf("at its start, it waits for the ports %v", got)
		}

		host.Instant = host.Instant.Add(routeWait)
		if got := sv.routePorts(view, l); !slices.Equal(got, want) {
			t.Errorf("proven %v: it still waits for the ports %v, want %v", isProven, got, want)
		}
	}
}

func TestAStopWaitsForTheEdgesAndNoLonger(t *testing.T) {
	for name, actual := range map[string]runstate.Actual{
		"update":   {State: runstate.Ready},
		"shutdown": {State: runstate.Stopping, AwaitsWithdrawal: true},
	} {
		host, sv, view, l := routedInstance(actual)
		l.stopping, l.state = !actual.AwaitsWithdrawal, schema.EndpointStopping
		stopsAfter := func(d time.Duration, isConfirmed bool) bool {
			host.Instant = l.since.Add(d)
			sv.edges = fakeEdges{stillRoute: !isConfirmed}
			action, isDue := sv.actionFor(view, l)
			return isDue && action.Kind == runstate.Stop
		}

		if !stopsAfter(0, true) {
			t.Errorf("%s: it waits although the edges have confirmed", name)
		}
		if stopsAfter(workload.WithdrawalMax-time.Millisecond, false) {
			t.Errorf("%s: it does not wait for a slow edge", name)
		}
		if !stopsAfter(workload.WithdrawalMax, false) {
			t.Errorf("%s: it waits for ever", name)
		}
	}
}

func TestStatusNamesTheAddressOfALoopbackPort(t *testing.T) {
	spec := &workload.Spec{Ports: []workload.Port{{Host: 80}, {Host: 5432, Address: netip.MustParseAddr("127.0.0.1")}}}
	if got := boundAddresses(spec, 2); !slices.Equal(got, []string{"", "127.0.0.1"}) {
		t.Errorf("got %q", got)
	}
}
