package deploy

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/plan"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// How long a route may fail before waiting for it does.
const (
	// routeTolerance covers several probes by an edge, and a restart of one.
	routeTolerance = 10 * time.Second
	// certificateTolerance covers an edge's second order, or its third if the edges also create the DNS records.
	certificateTolerance = 30 * time.Second
	recordsTolerance     = 2 * time.Minute
)

// routesOf returns the routes that should answer for a workload.
func routesOf(status *api.Status, w *api.WorkloadStatus) []api.Route {
	if status.Ingress == nil || w.Replicas == 0 {
		return nil
	}

	return slices.DeleteFunc(slices.Clone(status.Ingress.Routes), func(r api.Route) bool { return r.Workload != client.NameOf(w.Key) })
}

// edgesOf returns the edges to which a route's clients are sent.
func edgesOf(status *api.Status, route api.Route) []api.Edge {
	return slices.DeleteFunc(slices.Clone(status.Ingress.Edges), func(e api.Edge) bool {
		return !e.Up || e.Stopping || len(listenersOf(e, route)) == 0
	})
}

func hasTLS(route api.Route) bool { return route.TLS != workload.TLSNone.String() }

func listenersOf(edge api.Edge, route api.Route) []string {
	if hasTLS(route) {
		return edge.HTTPS
	}

	return edge.HTTP
}

// findObstacle returns what keeps clients from a workload that is ready, or the zero value.
func findObstacle(status *api.Status, w *api.WorkloadStatus) obstacle {
	if status.Cell.Isolated != "" {
		return obstacle{"this host is cut off from most others, which may still serve an earlier release", isolationTolerance}
	}

	for _, alarm := range status.Alarms {
		if alarm.Code == api.AlarmRouteRefused && alarm.Concerns(w.Key) {
			return obstacle{alarm.Text, routeTolerance}
		}
	}

	for _, route := range routesOf(status, w) {
		edges := edgesOf(status, route)
		if len(edges) == 0 {
			return obstacle{"no edge serves " + route.Name() + ": see `colloid network ingress`", routeTolerance}
		}

		found := cmp.Or(endpointObstacle(status, route, edges), certificateObstacle(route, edges))
		if found.text != "" {
			return found
		}
	}

	return proxyObstacle(status, w)
}

// proxyRoutesOf is like routesOf for the ports that an own proxy shares with the edges.
func proxyRoutesOf(status *api.Status, w *api.WorkloadStatus) []api.Route {
	if status.Ingress == nil || w.Replicas == 0 {
		return nil
	}

	return slices.DeleteFunc(slices.Clone(status.Ingress.Proxies), func(r api.Route) bool { return r.Workload != client.NameOf(w.Key) })
}

// proxyObstacle waits until each edge has reached an own proxy on one of its ports.
func proxyObstacle(status *api.Status, w *api.WorkloadStatus) obstacle {
	routes := proxyRoutesOf(status, w)
	if len(routes) == 0 {
		return obstacle{}
	}
	if w.RouteProblem != "" && len(routesOf(status, w)) == 0 {
		return obstacle{w.RouteProblem, routeTolerance}
	}

	edges := slices.DeleteFunc(slices.Clone(status.Ingress.Edges), func(e api.Edge) bool { return !e.Up || e.Stopping })
	if len(edges) == 0 {
		return obstacle{"no edge is up: see `colloid network ingress`", routeTolerance}
	}

	for _, edge := range edges {
		isRouting := func(r api.Route) bool { return hasEndpoint(r.Edges[edge.Cell], api.EndpointRouting) }
		if !slices.ContainsFunc(routes, isRouting) {
			return obstacle{text: "edge " + client.CellName(status, edge.Cell) + " has not reached it yet"}
		}
	}

	return obstacle{}
}

// retryCertificates asks the edges to repeat the orders that had failed before this command, and reports whether it did. The
// operator has probably removed the cause, and the next attempt could otherwise be a day away.
func (w *waiter) retryCertificates(status *api.Status) (hasAsked bool) {
	if status.Ingress == nil {
		return false
	}

	hasFailed := map[string]bool{} // by workload name
	for _, route := range status.Ingress.Routes {
		for _, report := range route.Edges {
			if route.TLS == workload.TLSACME.String() && report.Error != "" {
				hasFailed[route.Workload] = true
			}
		}
	}

	for _, key := range w.keys {
		name := client.NameOf(key)
		if !hasFailed[name] {
			continue
		}

		if err := w.session.Call(api.CodeRetryCertificates, []byte(name), nil); err != nil {
			w.session.App.Talk("warning: cannot order the certificates of %s again, so their errors may be old: %v", name, err)
			continue
		}
		hasAsked = true
	}

	return hasAsked
}

func hasEndpoint(report api.RouteReport, state string) bool {
	return slices.Contains(slices.Collect(maps.Values(report.States)), state)
}

func endpointObstacle(status *api.Status, route api.Route, edges []api.Edge) obstacle {
	for _, edge := range edges {
		report, name := route.Edges[edge.Cell], client.CellName(status, edge.Cell)
		switch {
		case stillHasTLS(status, route, report):
			return obstacle{text: fmt.Sprintf("edge %s still redirects %s to HTTPS", name, route.Name())}
		case hasEndpoint(report, api.EndpointRouting):
		case hasEndpoint(report, api.EndpointEjected) && !edge.Suspected:
			return obstacle{fmt.Sprintf("%s does not answer edge %s on port %d", route.Name(), name, route.Port), routeTolerance}
		default:
			return obstacle{text: fmt.Sprintf("edge %s does not route %s yet", name, route.Name())}
		}
	}

	return obstacle{}
}

// stillHasTLS reports whether an edge has a certificate, or seeks one, for a host that no longer uses TLS.
func stillHasTLS(status *api.Status, route api.Route, report api.RouteReport) bool {
	needsCertificate := func(other api.Route) bool { return other.Host == route.Host && hasTLS(other) }
	isAboutCertificate := !report.Expires.IsZero() || report.Error != ""
	return isAboutCertificate && !slices.ContainsFunc(status.Ingress.Routes, needsCertificate)
}

// isUnanswered reports whether a workload has a route that fails, and has not worked since the latest rollout. Without
// probes, it is only known whether the ready instances answer an edge now.
func isUnanswered(status *api.Status, w *api.WorkloadStatus) bool {
	if status.Ingress == nil {
		return false
	}

	// The routes of a stopped workload count too, or stopping a bad release would make it good.
	return slices.ContainsFunc(status.Ingress.Routes, func(route api.Route) bool {
		if route.Workload != client.NameOf(w.Key) {
			return false
		}
		if route.Probe != nil {
			return route.Probe.Failure != "" && !route.Probe.Answered
		}

		isEjected := false
		for _, report := range route.Edges {
			if hasEndpoint(report, api.EndpointRouting) {
				return false
			}
			isEjected = isEjected || hasEndpoint(report, api.EndpointEjected)
		}

		isReady := func(e api.RouteEndpoint) bool { return e.State == api.EndpointRouting }
		return w.State == api.WorkloadOK && isEjected && slices.ContainsFunc(route.Endpoints, isReady)
	})
}

// certificateObstacle leaves a lack of DNS records to reportRoutes, so that everything else is checked first.
func certificateObstacle(route api.Route, edges []api.Edge) (found obstacle) {
	if !hasTLS(route) || lacksDNS(route, edges) {
		return found
	}

	for _, edge := range edges {
		switch report := route.Edges[edge.Cell]; {
		case report.Expires.After(time.Now()):
		case report.Error == "" || report.IsRetrying:
			found.text = route.Host + " has no certificate yet"
		case edge.DNS:
			return obstacle{route.Host + " has no certificate: " + report.Error, recordsTolerance}
		default:
			return obstacle{route.Host + " has no certificate: " + report.Error, certificateTolerance}
		}
	}

	return found
}

// lacksDNS reports whether a route has no certificate because the CA has found no address for it.
func lacksDNS(route api.Route, edges []api.Edge) bool {
	return slices.ContainsFunc(edges, func(edge api.Edge) bool {
		report := route.Edges[edge.Cell]
		return report.NeedsDNS && !report.IsRetrying && report.Expires.IsZero()
	})
}

// reportRoutes prints the URLs of the workloads. Its error lists the DNS records that are missing.
func reportRoutes(a *client.App, status *api.Status, keys []string) error {
	// The edges know better than the specs from which declaredURLs took these.
	a.Result.Routes = slices.DeleteFunc(a.Result.Routes, func(r client.RouteURL) bool {
		return slices.ContainsFunc(keys, func(key string) bool { return client.NameOf(key) == r.Workload })
	})

	var records []string
	for _, key := range keys {
		if len(proxyRoutesOf(status, client.FindWorkload(status, key))) > 0 {
			a.Talk("%s gets the host names that have no route; Colloid does not check its sites or certificates", client.NameOf(key))
		}

		for _, route := range routesOf(status, client.FindWorkload(status, key)) {
			edges := edgesOf(status, route)
			found := client.RouteURL{Workload: client.NameOf(key), URL: urlOf(route, edges), IsServing: !lacksDNS(route, edges)}
			a.Result.Routes = append(a.Result.Routes, found)
			if found.IsServing {
				a.Data("%s serves %s", found.Workload, found.URL)
			} else {
				records = append(records, recordsOf(status, route.Host, edges)...)
			}
		}
	}
	if len(records) == 0 {
		return nil
	}

	slices.Sort(records)
	lines := slices.Concat(
		[]string{"the release works, but gets no certificate until these DNS records exist:"},
		slices.Compact(records),
		[]string{"  The edges keep trying. Repeat this command to make them try at once."})
	return &exit.Error{Code: exit.NeedsDNS, Lines: lines}
}

// declaredURLs returns the URLs that the steps ask for. Nothing has shown yet that they work.
func declaredURLs(status *api.Status, steps []*plan.Step) (urls []client.RouteURL) {
	for _, st := range steps {
		for _, ingress := range st.Spec.Ingress {
			route := api.Route{Host: ingress.Host, Path: ingress.Path, TLS: ingress.TLS.String()}

			var edges []api.Edge
			if status.Ingress != nil {
				edges = edgesOf(status, route)
			}
			urls = append(urls, client.RouteURL{Workload: client.NameOf(st.Key), URL: urlOf(route, edges)})
		}
	}

	return urls
}

// urlOf returns the URL of a route at the first of its edges. Without any, it assumes the usual port.
func urlOf(route api.Route, edges []api.Edge) string {
	scheme, usualPort := "http", uint16(80)
	if hasTLS(route) {
		scheme, usualPort = "https", 443
	}

	if len(edges) == 0 {
		return scheme + "://" + route.Host + route.Path
	}

	listener := listenersOf(edges[0], route)[0]
	port := listener[max(0, strings.LastIndexByte(listener, ':')):]
	if port == fmt.Sprint(":", usualPort) {
		port = ""
	}

	return scheme + "://" + route.Host + port + route.Path
}

// recordsOf returns the DNS records that send a host's clients to the edges.
func recordsOf(status *api.Status, host string, edges []api.Edge) (records []string) {
	for _, edge := range edges {
		addresses := edge.Addresses
		if len(addresses) == 0 {
			cell, _ := client.FindCell(status.Cells, edge.Cell)
			own, _ := netip.ParseAddrPort(cell.Address)
			addresses = []string{own.Addr().String()}
			if !own.Addr().IsGlobalUnicast() || own.Addr().IsPrivate() {
				addresses = []string{"the public address of " + client.CellName(status, edge.Cell)}
			}
		}

		for _, address := range addresses {
			kind := "A"
			if strings.Contains(address, ":") {
				kind = "AAAA"
			}
			records = append(records, fmt.Sprintf("  %s  %s  %s", host, kind, address))
		}
	}

	return records
}

// URLsOf returns the URLs of the routes that should answer for a workload.
func URLsOf(status *api.Status, w *api.WorkloadStatus) (urls []string) {
	for _, route := range routesOf(status, w) {
		urls = append(urls, urlOf(route, edgesOf(status, route)))
	}
	return urls
}
