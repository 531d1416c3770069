package ingress

import (
	"fmt"
	"testing"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/store/schema"
)

func TestOwnProxyHasRoutesOnlyBesideAnEdge(t *testing.T) {
	c := newCell(t)
	c.Publish(schema.NetworkKey(1), []byte("claim"))
	c.specs["spread.web"].Ingress = nil
	c.specs["spread.web"].Ports = []workload.Port{{Host: 80, Container: 8080}, {Host: 443, Container: 8443}}
	c.expectAlarm("")

	report := api.EdgeReport{Edge: api.Edge{Up: true, HTTP: []string{"[::]:80"}, HTTPS: []string{"[::]:443"}}}
	if routes := c.sync(report).Routes; len(routes) != 0 {
		t.Fatalf("without an edge: %+v", routes)
	}

	report.Routes = map[string]api.RouteReport{}
	for _, route := range c.sync(report).Routes {
		c.expectAlarm("") // one port is enough
		report.Routes[route.Name()] = api.RouteReport{States: map[string]string{route.Endpoints[0].ID: api.EndpointEjected}}
		c.sync(report)
	}
	c.expectAlarm("the proxy web does not answer")
}

func TestEdgeLearnsOfSignInServices(t *testing.T) {
	c := newCell(t)
	c.specs["spread.sso"] = &workload.Spec{Ports: []workload.Port{{Container: 4180}}}
	web := c.specs["spread.web"]
	for i, service := range []string{"sso:4180/", "sso:22/", "missing:80/"} {
		rules := []workload.RouteRule{{Name: workload.RuleForwardAuth, Value: service}, {Name: workload.RuleAuthHeaders, Value: "User"}}
		web.Ingress = append(web.Ingress, workload.Ingress{Host: fmt.Sprint("h", i), Port: 80, Rules: rules})
	}

	got := ""
	for _, route := range c.sync(api.EdgeReport{}).Routes {
		got += fmt.Sprint(route.Name(), route.IdentityHeaders)
	}
	if want := "example.com[User]h0[User]h1[User]h2[User]sso:4180[]"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestCertificateErrorIsOldUntilTheEdgeHasRetried(t *testing.T) {
	c := newCell(t)
	isRetrying := func(report api.RouteReport) bool {
		route := c.sync(api.EdgeReport{Edge: listening, Routes: map[string]api.RouteReport{"example.com": report}}).Routes[0]
		return c.ingress.decodeReport(1, route).IsRetrying
	}

	asked := c.Wall()
	c.Call(api.CodeRetryCertificates, []byte("web"))
	c.Run(publishInterval)
	c.Call(api.CodeRetryCertificates, []byte("other"))
	if !isRetrying(api.RouteReport{Error: "old"}) || isRetrying(api.RouteReport{Error: "new", Retried: asked}) {
		t.Error("the two errors are not told apart")
	}
}
