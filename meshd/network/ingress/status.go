package ingress

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"iter"
	"slices"
	"strconv"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// expiryMargin is the remaining lifetime below which a failing renewal is critical.
const expiryMargin = 7 * 24 * time.Hour

var endpointStates = []string{
	api.EndpointPending, api.EndpointRouting, api.EndpointDraining, api.EndpointEjected, api.EndpointWithdrawn, api.EndpointFinishing,
}

// warningsMax bounds what edged can add to status.
const warningsMax = 8

const tagSize = 3

// endpointTag abbreviates an endpoint. A states record is a list of tags, each followed by an index of endpointStates.
func (c *Controller) endpointTag(id string) []byte {
	return binary.BigEndian.AppendUint64(nil, c.host.Store().Hash([]byte(id)))[:tagSize]
}

func (c *Controller) subject(prefix, name string) string {
	return prefix + strconv.FormatUint(c.host.Store().Hash([]byte(name)), 16)
}

// encodeTruncating encodes a record, shortening the field that text points to until it fits in a value. It returns nil
// if that is not enough.
func encodeTruncating(record any, text *string) []byte {
	*text = (*text)[:min(len(*text), wire.ValueMax)]
	for {
		if value, _ := json.Marshal(record); len(value) <= wire.ValueMax {
			return value
		}
		if *text == "" {
			return nil
		}
		*text = (*text)[:max(0, len(*text)-16)]
	}
}

// encodeReport returns edged's report as records by subject. It takes only the routes and endpoints that exist, so
// edged cannot choose keys.
func (c *Controller) encodeReport() map[string][]byte {
	edge := c.report.Edge
	if len(edge.HTTP)+len(edge.HTTPS) == 0 && edge.Problem == "" {
		return nil // host policy names no listener, so this cell is not an edge
	}

	values := map[string][]byte{edgeSubject: encodeTruncating(&edge, &edge.Problem), caSubject: c.report.CA}
	for _, route := range c.allRoutes() {
		report := c.report.Routes[route.Name()]
		ids := c.stopsOf(route, c.projectOf(route))
		for _, e := range route.Endpoints {
			ids = append(ids, e.ID)
		}

		var states []byte
		for _, id := range ids {
			if i := slices.Index(endpointStates, report.States[id]); i >= 0 && len(states)+tagSize < wire.ValueMax {
				states = append(append(states, c.endpointTag(id)...), byte(i))
			}
		}

		values[c.subject(statesPrefix, route.Name())] = states
		values[c.subject(probePrefix, route.Name())] = c.encodeProbe(route, report.Probe)
		if report.Held > 0 {
			values[c.subject(heldPrefix, route.Name())] = strconv.AppendInt(nil, int64(report.Held), 10)
		}
		if !report.Expires.IsZero() || report.Error != "" {
			certificate := api.RouteReport{Expires: report.Expires, Error: report.Error, NeedsDNS: report.NeedsDNS, Retried: report.Retried}
			certificate.StrayRecord = fmt.Sprintf("%.45s", report.StrayRecord)
			values[c.subject(certificatePrefix, route.Host)] = encodeTruncating(&certificate, &certificate.Error)
		}
	}

	return values
}

// decodeReport returns a cell's published observations of a route; see encodeReport.
func (c *Controller) decodeReport(cell wire.CellID, route api.Route) (report api.RouteReport) {
	_ = json.Unmarshal(c.records[cell][c.subject(certificatePrefix, route.Host)], &report)      // absent without TLS
	report.Held, _ = strconv.Atoi(string(c.records[cell][c.subject(heldPrefix, route.Name())])) // absent if 0
	report.IsRetrying = report.Error != "" && c.latest(c.subject(retryPrefix, route.Host)).After(report.Retried)

	report.States = map[string]string{}
	for _, e := range route.Endpoints {
		report.States[e.ID] = c.stateOf(cell, route, e.ID)
	}

	// Response counts are not published, so only the local edge's are known.
	if cell == c.host.Self().ID && c.report != nil {
		report.Responses = c.report.Routes[route.Name()].Responses
	}

	return report
}

// stateOf returns the state that a cell has published for an endpoint or a stop of a route.
func (c *Controller) stateOf(cell wire.CellID, route api.Route, id string) string {
	tag := c.endpointTag(id)
	for entry := range slices.Chunk(c.records[cell][c.subject(statesPrefix, route.Name())], tagSize+1) {
		if index, ok := bytes.CutPrefix(entry, tag); ok && len(index) == 1 && int(index[0]) < len(endpointStates) {
			return endpointStates[index[0]]
		}
	}
	return api.EndpointUnknown
}

func (c *Controller) edge(cell wire.CellID) (edge api.Edge, ok bool) {
	ok = json.Unmarshal(c.records[cell][edgeSubject], &edge) == nil
	return edge, ok
}

// edges returns the members that are edges. Those on dead cells are not up, whatever they last published.
func (c *Controller) edges() iter.Seq2[wire.CellID, api.Edge] {
	return func(yield func(wire.CellID, api.Edge) bool) {
		for _, cell := range c.cells() {
			edge, ok := c.edge(cell)
			m, known := c.host.Member(cell)
			edge.Cell, edge.Up = cell.String(), edge.Up && m.State != schema.Dead
			edge.Draining = m.Drained || m.State == schema.Leaving
			edge.Unstable = m.DampedUntil > c.host.Now()

			// Silence during an announced restart is expected, and must not withdraw the edge from DNS.
			isSilent := m.Suspected || m.State == schema.Suspect
			edge.Suspected = isSilent && edge.Up && !m.Restarting
			if !ok || !known {
				continue
			}

			isMember := c.host.Authority().Admitted(cell) && m.State != schema.Gone
			if isMember && !yield(cell, edge) {
				return
			}
		}
	}
}

// Status implements controller.Controller. It adds the edges, the routes as each edge sees them, and their alarms.
func (c *Controller) Status(status *api.Status) {
	raise := status.Raise
	if c.report != nil {
		for _, warning := range c.report.Warnings[:min(len(c.report.Warnings), warningsMax)] {
			raise(api.AlarmEdgeDegraded.Warning(fmt.Sprintf("edged: %.400s", warning.Text),
				fmt.Sprintf("%.400s", warning.Hint)))
		}
	}

	routes, refused := c.routes()
	for _, route := range routes {
		c.checkErrors(route, raise)
	}

	// The remaining alarms come from the store, so they concern the whole cluster.
	first := len(status.Alarms)
	defer func() { api.MarkClusterWide(status.Alarms[first:]) }()

	ingress := &api.Ingress{Edges: []api.Edge{}, Routes: []api.Route{}}
	up := c.describeEdges(ingress, raise)
	reporting := c.reportingEdges()
	if len(routes) > 0 && len(up) == 0 {
		raise(api.AlarmEdgeMissing.Critical("no host accepts HTTP or HTTPS for the ingress routes, so the sites are unreachable",
			"To turn on the edge, Colloid's reverse proxy, "+
				"run `colloid cluster policy add edged 'listen http :80' 'listen https :443'`."))
	}

	for _, route := range routes {
		if hasMixedTLS := mixed(routes, route.Host, route.TLS) != nil; hasMixedTLS {
			raise(api.AlarmRouteMixedTLS.Warning(
				route.Host+" has routes with different tls= modes, but can have only one certificate",
				"Use the same tls= mode in all ingress lines for that name.").ForRoute(route.Host).Affecting(c.keyOf(route)))
		}

		route.Probe = c.probeOf(route, c.projectOf(route), reporting)
		route.Rules = nil // they may include password hashes
		route.Edges = map[string]api.RouteReport{}
		for _, cell := range up {
			route.Edges[cell.String()] = c.decodeReport(cell, route)
			c.checkRoute(route, route.Edges[cell.String()], raise)
		}

		ingress.Routes = append(ingress.Routes, route)
	}

	ingress.Proxies = c.describeProxies(up, raise)
	for _, route := range refused {
		raise(api.AlarmRouteRefused.Critical(
			fmt.Sprintf("the route %s of %s is not served: it is claimed twice, or exceeds the limit of %d routes",
				route.Name(), route.Workload, api.RoutesMax),
			"Remove or change one of the ingress lines.").ForRoute(route.Name()).ForWorkload(c.keyOf(route)))
	}

	if len(ingress.Edges)+len(routes) > 0 {
		status.Ingress = ingress
	}
}

// describeProxies returns the routes of the own proxy as each edge sees them, and raises an alarm if it does not answer.
func (c *Controller) describeProxies(up []wire.CellID, raise func(api.Alarm)) []api.Route {
	routes := c.proxyRoutes()
	for i, route := range routes {
		routes[i].Edges = map[string]api.RouteReport{}
		for _, cell := range up {
			routes[i].Edges[cell.String()] = c.decodeReport(cell, route)
		}
	}

	for _, route := range routes {
		if problem := c.proxyProblem(routes, route.Workload); problem != "" {
			hint := "Check that the proxy listens on the container ports that it publishes as 80 and 443."
			raise(api.AlarmRouteUnanswered.Warning(problem, hint).ForWorkload(c.keyOf(route)))
		}
	}

	return routes
}

// keyOf returns the key of a route's workload. A route has only its name.
func (c *Controller) keyOf(route api.Route) string {
	key, _ := c.workloads.Named(route.Workload)
	return key
}

// describeEdges adds the edges and their CA to ingress, and raises an alarm for each edge that has a problem or is down.
// It returns the cells whose edges are up.
func (c *Controller) describeEdges(ingress *api.Ingress, raise func(api.Alarm)) (up []wire.CellID) {
	for cell, edge := range c.edges() {
		ingress.Edges = append(ingress.Edges, edge)
		// An edge that is down may have missed a renewal, so its CA is only a fallback.
		if ca := c.records[cell][caSubject]; ca != nil && (edge.Up || ingress.CA == nil) {
			ingress.CA = ca
		}
		if edge.Up {
			up = append(up, cell)
		}

		m, _ := c.host.Member(cell)
		name := "the edge on " + cmp.Or(m.Contact.Hostname, edge.Cell)
		switch {
		case edge.Problem != "" && !edge.OnlyRecords:
			raise(api.AlarmEdgeDown.Critical(name+": "+edge.Problem,
				"Fix that problem on the host. The edge's settings are in /etc/colloid/edged.policy.").ForCell(cell))
		case !edge.Up:
			raise(api.AlarmEdgeDown.Warning(name+" is down",
				"Visitors who connect to that host get errors. "+
					"Start the host, or run `journalctl -u colloid-edged` there if it is up.").ForCell(cell))
		case edge.Problem != "":
			raise(api.AlarmEdgeRecords.Warning(edge.Problem,
				"Check the zone at your DNS provider, and the provider's settings in edged.policy."))
		}
	}

	return up
}

// checkRoute raises alarms for one edge's report on a route: a missing certificate, or a ready instance that the edge
// has ejected.
func (c *Controller) checkRoute(route api.Route, report api.RouteReport, raise func(api.Alarm)) {
	if report.Error != "" {
		severity := api.Warning
		if report.Expires.Sub(c.host.Wall()) < expiryMargin {
			severity = api.Critical
		}

		hint := "Fix that cause."
		if report.StrayRecord != "" {
			hint = "Remove the AAAA record " + report.StrayRecord + " of " + route.Host + ", unless it leads to one of your hosts."
		}
		raise(api.AlarmRouteCertificate.New(severity, "cannot get a certificate for "+route.Host+": "+report.Error,
			hint+" Colloid keeps trying. To try at once, run `colloid up --wait`.").ForRoute(route.Host).Affecting(c.keyOf(route)))
	}

	if slices.ContainsFunc(route.Endpoints, func(e api.RouteEndpoint) bool {
		return e.State == api.EndpointRouting && report.States[e.ID] == api.EndpointEjected
	}) {
		raise(api.AlarmRouteUnanswered.Warning(
			fmt.Sprintf("route %s: a ready instance of %s does not answer an edge on port %d",
				route.Name(), route.Workload, route.Port),
			"Check that the service listens on that port, or correct port= in the ingress line. "+
				"If the service is only slow, raise timeout=.").
			ForRoute(route.Name()).ForWorkload(c.keyOf(route)))
	}
}
