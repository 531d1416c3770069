package ingress

import (
	"fmt"
	"net/netip"
	"strconv"
	"strings"
	"testing"

	"colloid.net/internal/workload"
	"colloid.net/internal/workload/routing"
	"colloid.net/ipc/api"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/network"
	"colloid.net/meshd/store/schema"
)

// withLines returns a spec with ingress lines, which are separated by semicolons. The values are not checked.
func withLines(text string) *workload.Spec {
	spec := routed(workload.Ingress{})
	spec.Ingress = nil

	for line := range strings.SplitSeq(text, ";") {
		words := strings.Fields(line)
		host, _, _ := strings.Cut(words[0], "/")
		route := workload.Ingress{Host: host, Path: words[0][len(host):], Port: 80}
		for _, option := range words[1:] {
			name, value, _ := strings.Cut(option, "=")
			if port, _ := strconv.Atoi(value); name == "port" {
				route.Port = uint16(port)
			} else {
				route.Rules = append(route.Rules, workload.RouteRule{Name: name, Value: value})
			}
		}
		spec.Ingress = append(spec.Ingress, route)
	}

	return spec
}

const oldDigest = 1

// updating gives each workload an instance of an old revision on cell 2, and one of its current revision on cell 1.
type updating struct {
	specs
	old []*workload.Spec
}

func (updating) Endpoints(string) []controller.Endpoint {
	return []controller.Endpoint{
		{Cell: 2, State: schema.EndpointReady, Digest: oldDigest},
		{Cell: 1, State: schema.EndpointReady, Pod: netip.MustParseAddr("10.64.1.2")},
	}
}

func (u updating) Lineage(name string, digest uint64) []*workload.Spec {
	if digest == oldDigest {
		return u.old
	}
	return u.specs.Lineage(name, digest)
}

// newUpdatingCell applies some versions of web. The old instance runs the first, or an unknown one if there is only one.
func newUpdatingCell(t *testing.T, versions ...string) *testCell {
	c := newCell(t)
	u := updating{specs: c.ingress.workloads.(specs)}
	for _, version := range versions {
		c.specs["spread.web"] = withLines(version)
		if len(versions) > 1 {
			u.old = append(u.old, c.specs["spread.web"])
		}
	}

	c.ingress.workloads, c.ingress.network = u, network.New(c, noPaths{}, u, network.Config{})
	return c
}

// expectRoutes checks the edge's routes: their guards, the headers that they remove, and the instances that they lead to.
func (c *testCell) expectRoutes(want string) {
	c.t.Helper()
	var routes []string
	for _, route := range c.sync(api.EdgeReport{}).Routes {
		words := []string{route.Name()}
		for _, rule := range routing.KeptRules {
			if value := route.Rules[rule]; value != "" {
				words = append(words, rule+"="+value)
			}
		}
		for _, name := range route.IdentityHeaders {
			words = append(words, "-"+name)
		}
		for i, age := range []string{"old", "new"} {
			if route.Endpoints[i].State != api.EndpointPending {
				words = append(words, age)
			}
		}
		routes = append(routes, strings.Join(words, " "))
	}

	if got := strings.Join(routes, "; "); got != want {
		c.t.Errorf("got  %s\nwant %s", got, want)
	}
}

func TestOlderInstancesKeepTheirGuards(t *testing.T) {
	for _, test := range []struct{ name, versions, want string }{
		{"removed", "a forward_auth=x auth_headers=U; b > a; b", "a forward_auth=x auth_headers=U -U old new; b -U old new"},
		{"added", "a > a auth=x", "a auth=x old new"},
		{"changed", "a auth=x > a auth=y", "a auth=y old new"},
		{"changed and removed", "a auth=x > a auth=y > a", "a auth=y old new"},
		{"exchanged", "a auth=x > a allow=y", "a allow=y auth=x old new"},
		{"other header", "a auth_headers=U > a auth_headers=V", "a auth_headers=V -U -V old new"},
		{"new open path", "a auth=x > a auth=y; a/hooks", "a auth=y old new; a/hooks auth=y old new"},
		{"old open path", "a auth=x; a/hooks > a auth=x; a/hooks", "a auth=x old new; a/hooks old new"},
		{"removed path", "a; a/admin auth=x > a", "a old new; a/admin auth=x old new"},
		{"removed stricter path", "a allow=x; a/admin allow=y > a allow=x", "a allow=x old new; a/admin allow=y old"},
		{"removed host", "a; b auth=x > a", "a old new"},
		{"removed host below a wildcard", "*.b; a.b auth=x > *.b", "*.b old new; a.b auth=x old new"},
		{"new host", "a auth=x > a auth=x; b", "a auth=x old new; b new"},
		{"new host after a new guard", "a > a auth=x > b", "b new"},
		{"new host of an open site", "a > b", "b old new"},
		{"new host below a wildcard", "*.b; *.b/admin auth=x > a.b", "a.b new"},
		{"new prefix to strip", "a auth=x; a/hooks > a auth=x; a/hooks strip=true", "a auth=x old new; a/hooks new"},
		{"guarded port", "a; b port=81 auth=x > a port=81", "a new"},
		{"path without a route", "a/api > a; a/api", "a new; a/api old new"},
		{"port without a route", "a > a; b port=81", "a old new; b new"},
		{"renumbered port", "a auth=x > a port=81 auth=x", "a auth=x old new"},
		{"former redirect", "a auth=x; b redirect=a > b", "b new"},
		{"unknown revision", "a", "a new"},
	} {
		t.Run(test.name, func(t *testing.T) {
			newUpdatingCell(t, strings.Split(test.versions, ">")...).expectRoutes(test.want)
		})
	}
}

func TestDeadHostKeepsNoGuardInPlace(t *testing.T) {
	c := newUpdatingCell(t, "a auth=x", "a")
	c.Cells[2].State = schema.Dead
	c.expectRoutes("a new")
}

func TestLimitOfRoutesDropsNoGuardAlone(t *testing.T) {
	c := newCell(t)
	c.specs["spread.web"] = withLines("a; a/admin auth=x")
	for i := range api.RoutesMax - 1 {
		c.specs[fmt.Sprint("spread.other-", i)] = withLines(fmt.Sprint("h", i))
	}

	if _, refused := c.ingress.routes(); len(refused) != 2 {
		t.Errorf("only %+v are refused", refused)
	}
}

func TestEdgeLearnsTheAddressesOfAnAllowedTunnel(t *testing.T) {
	c := newUpdatingCell(t, "a allow=workload=tunnel")
	route := c.sync(api.EdgeReport{}).Routes[0]
	if got := fmt.Sprint(route.AllowedSenders); got != "[10.64.1.2]" {
		t.Errorf("the allowed senders are %s", got)
	}

	edges := []api.Edge{{Up: true, HTTPS: []string{"[::]:443"}}}
	if problem := c.ingress.problemOf(route, edges); !strings.Contains(problem, "workload=tunnel") {
		t.Errorf("without the tunnel, the problem is %q", problem)
	}

	c.specs["spread.tunnel"] = &workload.Spec{Runtime: workload.RuntimeOCI}
	if problem := c.ingress.problemOf(route, edges); problem != "" {
		t.Error(problem)
	}
}
