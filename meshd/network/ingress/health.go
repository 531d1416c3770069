package ingress

import (
	"cmp"
	"fmt"
	"slices"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// statusPage adds what the edges observe to the workloads on a page.
func (c *Controller) statusPage(status *api.Status, after string) {
	c.markSwitched(status.Workloads)

	overview := status
	if after != "" {
		overview = new(api.Status) // only the first page has the routes
		c.Status(overview)
	}
	if overview.Ingress == nil {
		return
	}

	problems, held := map[string]string{}, map[string]int{} // by workload name
	for _, alarm := range overview.Alarms {
		if alarm.Code == api.AlarmRouteRefused {
			problems[schema.WorkloadName(alarm.Workload)] = alarm.Text
		}
	}

	for _, route := range overview.Ingress.Routes {
		c.checkProbe(status, route)
		problems[route.Workload] = cmp.Or(problems[route.Workload], c.problemOf(route, overview.Ingress.Edges))
		for _, report := range route.Edges {
			held[route.Workload] += report.Held
		}
	}

	for _, route := range overview.Ingress.Proxies {
		problems[route.Workload] = cmp.Or(problems[route.Workload], c.proxyProblem(overview.Ingress.Proxies, route.Workload))
		for _, report := range route.Edges {
			held[route.Workload] += report.Held
		}
	}

	for i := range status.Workloads {
		w := &status.Workloads[i]
		w.HeldRequests = held[schema.WorkloadName(w.Key)]
		w.ClosesPorts = w.ClosesPorts || (w.Replicas == 0 && c.holdsPortOf(w.Key))
		if w.Replicas > 0 {
			w.RouteProblem = cmp.Or(problems[schema.WorkloadName(w.Key)], w.RouteProblem)
		}
	}
}

// problemOf returns why some or all visitors of a route get an error although an instance is ready, or "".
func (c *Controller) problemOf(route api.Route, edges []api.Edge) string {
	hasTLS := route.TLS != workload.TLSNone.String()
	isServed := false
	for _, edge := range edges {
		listeners := edge.HTTP
		if hasTLS {
			listeners = edge.HTTPS
		}
		if !edge.Up || len(listeners) == 0 {
			continue
		}

		isServed = true
		switch report := route.Edges[edge.Cell]; {
		case edge.Suspected: // its report is out of date
		case hasTLS && report.Error != "" && !report.Expires.After(c.host.Wall()):
			return route.Host + " has no valid certificate: see `colloid network ingress`"
		case isUnanswered(route, report):
			id, _ := wire.DecodeCellID(edge.Cell)
			m, _ := c.host.Member(id)
			return fmt.Sprintf("%s does not answer edge %s on port %d", route.Name(), cmp.Or(m.Contact.Hostname, edge.Cell), route.Port)
		}
	}

	if !isServed {
		return "no edge serves " + route.Name() + ": see `colloid network ingress`"
	}
	if c.hasFailedFor(route, problemAfter) {
		return route.Name() + " is down: " + route.Probe.Failure
	}

	allowed, _ := workload.ParseAllowList(c.lineOf(route).Rule(workload.RuleAllow)) // it fails only if there is no list
	for _, name := range allowed.Workloads {
		_, tunnel := c.workloads.Named(name)
		if tunnel == nil || tunnel.Runtime != workload.RuntimeOCI || tunnel.NetworkMode == workload.NetworkHost {
			return fmt.Sprintf("%s allows workload=%s, but no container in the cluster network has that name", route.Name(), name)
		}
	}

	return ""
}

// proxyProblem is like problemOf for the routes of an own proxy. One port that answers is enough, because many files publish
// port 443 for a proxy that has no certificate yet, and so does not listen there.
func (c *Controller) proxyProblem(routes []api.Route, name string) string {
	for _, cell := range c.reportingEdges() {
		mayAnswer := func(r api.Route) bool { return r.Workload == name && !isUnanswered(r, r.Edges[cell.String()]) }
		if !slices.ContainsFunc(routes, mayAnswer) {
			m, _ := c.host.Member(cell)
			return fmt.Sprintf("the proxy %s does not answer edge %s", name, cmp.Or(m.Contact.Hostname, cell.String()))
		}
	}
	return ""
}

// isUnanswered reports whether a route has ready instances, and an edge has ejected them all.
func isUnanswered(route api.Route, report api.RouteReport) bool {
	ready := slices.DeleteFunc(slices.Clone(route.Endpoints), func(e api.RouteEndpoint) bool { return e.State != api.EndpointRouting })
	mayWork := func(e api.RouteEndpoint) bool { return report.States[e.ID] != api.EndpointEjected }
	return len(ready) > 0 && !slices.ContainsFunc(ready, mayWork)
}
