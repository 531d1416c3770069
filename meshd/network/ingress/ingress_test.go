package ingress

import (
	"encoding/json"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/controller/controllertest"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/network"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/blobs"
	"colloid.net/meshd/workloads/gap"
)

// specs holds workloads by key. Each has a ready instance on cell 1.
type specs struct {
	network.Workloads
	byKey map[string]*workload.Spec
	// others are the other members of every workload's project.
	others *[]gap.Member
}

func (specs) Endpoints(string) []controller.Endpoint {
	return []controller.Endpoint{{Cell: 1, State: schema.EndpointReady}}
}

func (s specs) Lineage(name string, _ uint64) []*workload.Spec {
	return []*workload.Spec{s.byKey["spread."+name]}
}

func (specs) HasExposed() bool { return true }

func (specs) IsPaused(string) bool        { return false }
func (specs) ExpectsInstance(string) bool { return true }

func (s specs) Project(key string) []gap.Member {
	routed := gap.Member{Key: key, Rollout: gap.Rollout{Digest: s.byKey[key].InstanceDigest()}}
	return append([]gap.Member{routed}, *s.others...)
}

func (s specs) Named(name string) (string, *workload.Spec) {
	return "spread." + name, s.byKey["spread."+name]
}

func (s specs) Exposed() iter.Seq2[string, *workload.Spec] {
	return func(yield func(string, *workload.Spec) bool) {
		for _, key := range slices.Sorted(maps.Keys(s.byKey)) {
			if !yield(key, s.byKey[key]) {
				return
			}
		}
	}
}

type noPaths struct{ controller.Paths }

func (noPaths) Path(wire.CellID) controller.Path { return controller.Path{} }

type noDisk struct{ blobs.Disk }

func (noDisk) Save(_ blobs.ID, _ []byte, done func(error)) { done(nil) }

// testCell is cell 1 of three. The workload web has the route example.com.
type testCell struct {
	*controllertest.Host
	t       *testing.T
	ingress *Controller
	specs   map[string]*workload.Spec
	others  []gap.Member
}

func newCell(t *testing.T) *testCell {
	c := &testCell{Host: controllertest.New(1, 2, 3), t: t}
	c.specs = map[string]*workload.Spec{"spread.web": routed(workload.Ingress{Host: "example.com"})}
	workloads := specs{byKey: c.specs, others: &c.others}
	bodies := blobs.New(c, blobs.Config{Disk: noDisk{}})
	c.ingress = New(c, workloads, network.New(c, noPaths{}, workloads, network.Config{}), bodies)
	c.Register(c.ingress.Registration())
	return c
}

func routed(route workload.Ingress) *workload.Spec {
	route.Port = 80
	return &workload.Spec{Runtime: workload.RuntimeOCI, Image: "docker.io/library/web:1", Replicas: 1,
		Ports: []workload.Port{{Container: 80, Protocol: workload.TCP}}, Ingress: []workload.Ingress{route}}
}

var listening = api.Edge{Up: true, HTTP: []string{"0.0.0.0:80"}}

func (c *testCell) marshal(v any) []byte {
	raw, err := json.Marshal(v)
	if err != nil {
		c.t.Fatal(err)
	}
	return raw
}

// sync sends a report as edged does, waits until it is published, and returns the answer.
func (c *testCell) sync(report api.EdgeReport) (config api.EdgeConfig) {
	c.t.Helper()
	response := c.Call(api.CodeEdgeSync, c.marshal(report))
	if err := json.Unmarshal(response.Payload, &config); err != nil {
		c.t.Fatalf("sync: %s: %v", response.Text, err)
	}
	c.Run(publishInterval)
	return config
}

func (c *testCell) expectAlarm(want string) {
	c.t.Helper()
	if got := c.Alarms(); !strings.Contains(got, want) || (want == "" && got != "") {
		c.t.Errorf("alarms: %q, want %q", got, want)
	}
}

func TestApplyRefusesRoutesThatCannotBeServed(t *testing.T) {
	c := newCell(t)
	for _, test := range []struct {
		key     string
		route   workload.Ingress
		refusal string
	}{
		{"spread.web", workload.Ingress{Host: "example.com", TLS: workload.TLSLocal}, ""},
		{"spread.api", workload.Ingress{Host: "example.com", Path: "/api"}, ""},
		{"spread.api", workload.Ingress{Host: "example.com", Path: "/api", TLS: workload.TLSNone}, ""},
		{"spread.api", workload.Ingress{Host: "example.com"}, "already claimed by web"},
		{"spread.api", workload.Ingress{Host: "example.com", Path: "/api", TLS: workload.TLSLocal}, "needs tls=acme"},
		{"spread." + schema.EdgeSecretOwner, workload.Ingress{Host: "example.org"}, "reserved"},
	} {
		spec, err := workload.Encode(routed(test.route))
		if err != nil {
			t.Fatal(err)
		}
		err = c.ingress.validate(test.key, spec)
		if (err == nil) != (test.refusal == "") || !strings.Contains(fmt.Sprint(err), test.refusal) {
			t.Errorf("%s with %+v: %v, want %q", test.key, test.route, err, test.refusal)
		}
	}
}

func TestRouteClaimedConcurrentlyIsServedOnce(t *testing.T) {
	c := newCell(t)
	c.specs["spread.www"] = routed(workload.Ingress{Host: "example.com"})
	if routes := c.sync(api.EdgeReport{Edge: listening}).Routes; len(routes) != 1 || routes[0].Workload != "web" {
		t.Errorf("routes: %+v, want only that of web", routes)
	}
	c.expectAlarm("critical: the route example.com of www is not served")
}

// previewKey is the authority of a cluster in which a deploy key has the prefix preview-.
type previewKey struct{ controller.Authority }

func (previewKey) QuotaOf(name string) func(string) bool {
	isPreview := func(name string) bool { return strings.HasPrefix(name, "preview-") }
	if !isPreview(name) {
		return nil
	}
	return isPreview
}

type cellWithPreviewKey struct{ *testCell }

func (c cellWithPreviewKey) Authority() controller.Authority { return previewKey{c.Host.Authority()} }

func TestDeployKeyCannotCrowdOutRoutes(t *testing.T) {
	c := newCell(t)
	c.ingress.host = cellWithPreviewKey{c}

	// The workloads are stored even if they are refused, as if several cells had each accepted some.
	accepted := 0
	for i := range api.RoutesMax {
		key, spec := fmt.Sprint("spread.preview-", i), routed(workload.Ingress{Host: fmt.Sprintf("preview-%d.example.com", i)})
		encoded, err := workload.Encode(spec)
		if err != nil {
			t.Fatal(err)
		}
		if c.ingress.validate(key, encoded) == nil {
			accepted++
		}
		c.specs[key] = spec
	}

	if accepted != api.RoutesMax/2 {
		t.Errorf("%d routes were accepted, want half of %d", accepted, api.RoutesMax)
	}

	routes := c.sync(api.EdgeReport{Edge: listening}).Routes
	if !slices.ContainsFunc(routes, func(r api.Route) bool { return r.Workload == "web" }) {
		t.Error("the previews have displaced the route of web")
	}
}

// An empty configuration would make edged drop its routes while meshd restarts.
func TestBootingCellSendsNoRoutes(t *testing.T) {
	c := newCell(t)
	c.Local.Booting = true
	if response := c.Call(api.CodeEdgeSync, []byte("{}")); response.Errno != api.ErrorAgain {
		t.Errorf("response: %+v, want ErrorAgain", response)
	}
}

func TestEdgeIsDownWhenEdgedOrItsCellIsSilent(t *testing.T) {
	const noEdge = "critical: no host accepts HTTP or HTTPS"
	c := newCell(t)
	c.sync(api.EdgeReport{Edge: listening})
	c.Run(reportTimeout / 2)
	c.expectAlarm("")
	c.Run(reportTimeout)
	c.expectAlarm(noEdge)

	c.Publish(schema.EdgeKey(2, edgeSubject), c.marshal(listening))
	c.Run(0)
	if alarms := c.Alarms(); strings.Contains(alarms, noEdge) {
		t.Errorf("alarms while another edge is up: %q", alarms)
	}

	c.Cells[2].State = schema.Dead
	c.expectAlarm(noEdge)
}

// Only an edge on the majority's side of a partition may change DNS records.
func TestMajorityCountsOnlyCellsThatAnswer(t *testing.T) {
	c := newCell(t)
	c.Cells[2].State = schema.Dead
	if !c.sync(api.EdgeReport{}).Majority {
		t.Error("two of three cells are no majority")
	}

	c.Cells[3].Suspected = true
	if c.sync(api.EdgeReport{}).Majority {
		t.Error("one of three cells is a majority")
	}
}

func TestFailedRenewalBecomesCriticalNearExpiry(t *testing.T) {
	c := newCell(t)
	for remaining, severity := range map[time.Duration]string{2 * expiryMargin: "warning", expiryMargin / 2: "critical"} {
		// The error is longer than a value.
		failure := api.RouteReport{Expires: c.Wall().Add(remaining), Error: strings.Repeat("rate limited ", 500)}
		c.sync(api.EdgeReport{Edge: listening, Routes: map[string]api.RouteReport{"example.com": failure}})
		c.expectAlarm(severity + ": cannot get a certificate for example.com")
	}
}

func TestStatusHidesPasswordHashes(t *testing.T) {
	c := newCell(t)
	c.specs["spread.web"].Ingress[0].Rules = []workload.RouteRule{{Name: "auth", Value: "anna:HASH"}}
	if config := c.sync(api.EdgeReport{Edge: listening}); config.Routes[0].Rules["auth"] != "anna:HASH" {
		t.Errorf("edged got the rules %v", config.Routes[0].Rules)
	}

	var status api.Status
	c.ingress.Status(&status)
	if text := string(c.marshal(status)); strings.Contains(text, "HASH") {
		t.Errorf("status shows the hash: %s", text)
	}
}

func TestCompromisedEdgedCannotFillTheStore(t *testing.T) {
	c := newCell(t)
	c.sync(api.EdgeReport{Edge: listening})
	keys := c.Keys.Len()
	c.sync(api.EdgeReport{Edge: listening, Routes: map[string]api.RouteReport{"invented.example": {Error: "x"}}})
	if c.Keys.Len() != keys {
		t.Errorf("a report about an unknown route added %d keys", c.Keys.Len()-keys)
	}

	share := func(secrets ...[]byte) (refusal string) { return c.Call(api.CodeEdgeShare, c.marshal(secrets)).Text }
	if share(make([]byte, api.EdgeSecretSizeMax+1)) == "" {
		t.Error("an oversized secret was accepted")
	}

	for i := range storedBurst {
		if refusal := share(fmt.Append(nil, i)); refusal != "" {
			t.Fatalf("secret %d: %s", i, refusal)
		}
	}

	if share([]byte("one more")) == "" {
		t.Error("there is no limit on new secrets")
	}

	c.ingress.Sweep()
	if refusal := share([]byte("one more")); refusal != "" {
		t.Errorf("a minute later: %s", refusal)
	}
}

func TestCutOffEdgeExpectsNoInstance(t *testing.T) {
	c := newCell(t)
	c.Cells[2].Suspected = true
	if route := c.sync(api.EdgeReport{}).Routes[0]; !route.Expected || route.HoldSeconds != 60 || route.TimeoutSeconds != 300 {
		t.Errorf("with two of three cells: %+v", route)
	}

	c.Cells[3].Suspected = true
	if c.sync(api.EdgeReport{}).Routes[0].Expected {
		t.Error("one of three cells expects an instance")
	}
}

func TestWorkloadShowsWhatTheEdgesObserve(t *testing.T) {
	c := newCell(t)
	id := c.sync(api.EdgeReport{}).Routes[0].Endpoints[0].ID
	secure := api.Edge{Up: true, HTTPS: []string{"0.0.0.0:443"}}
	for _, test := range []struct {
		edge    api.Edge
		report  api.RouteReport
		problem string
	}{
		{secure, api.RouteReport{States: map[string]string{id: api.EndpointRouting}, Held: 7}, ""},
		{secure, api.RouteReport{States: map[string]string{id: api.EndpointEjected}}, "does not answer edge"},
		{secure, api.RouteReport{Error: "rate limited"}, "no valid certificate"},
		{secure, api.RouteReport{Error: "rate limited", Expires: c.Wall().Add(time.Hour)}, ""},

		{listening, api.RouteReport{}, "no edge serves"},
	} {
		c.sync(api.EdgeReport{Edge: test.edge, Routes: map[string]api.RouteReport{"example.com": test.report}})
		status := api.Status{Workloads: []api.WorkloadStatus{{Key: "spread.web", Replicas: 1, State: api.WorkloadOK}}}
		c.ingress.statusPage(&status, "spread.a")

		w := status.Workloads[0]
		state, reason := w.ShownState()
		isAsExpected := (state == api.WorkloadOK) == (test.problem == "") && strings.Contains(reason, test.problem)
		if !isAsExpected || w.HeldRequests != test.report.Held {
			t.Errorf("%+v: got %+v", test, w)
		}
	}
}

func TestStopIsConfirmedOnlyByTheEdgesReport(t *testing.T) {
	c := newCell(t)
	id := c.sync(api.EdgeReport{}).Routes[0].Endpoints[0].ID
	for state, want := range map[string]bool{api.EndpointRouting: true, api.EndpointDraining: true, api.EndpointWithdrawn: false} {
		routes := map[string]api.RouteReport{"example.com": {States: map[string]string{id: state}}}
		c.sync(api.EdgeReport{Edge: listening, Routes: routes})
		if got := c.ingress.StillRoute("web", "", 0, 0); got != want {
			t.Errorf("while the edge reports %s: got %v", state, got)
		}
	}
}
