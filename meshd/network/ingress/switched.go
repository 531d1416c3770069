package ingress

import (
	"slices"

	"colloid.net/ipc/api"
	"colloid.net/meshd/store/schema"
)

// markSwitched sets api.WorkloadStatus.Switched.
func (c *Controller) markSwitched(page []api.WorkloadStatus) {
	var routes []api.Route
	for i, w := range page {
		name := schema.WorkloadName(w.Key)
		hasReplaced := slices.ContainsFunc(w.Instances, func(i api.InstanceInfo) bool { return i.Replaced })
		if !hasReplaced || !c.network.HasSwitched(name, w.Digest) {
			continue
		}

		if routes == nil {
			routes = c.allRoutes()
		}
		page[i].Switched = !slices.ContainsFunc(routes, func(r api.Route) bool { return r.Workload == name && c.hasLaggingEdge(r) })
	}
}

// hasLaggingEdge reports whether a reachable edge prefers other instances of a route than this cell does. That includes an edge
// which cannot connect to a new instance, and so falls back on the old one.
func (c *Controller) hasLaggingEdge(route api.Route) bool {
	for cell, edge := range c.edges() {
		differs := func(e api.RouteEndpoint) bool {
			return (e.State == api.EndpointRouting) != (c.stateOf(cell, route, e.ID) == api.EndpointRouting)
		}
		if edge.Up && !edge.Suspected && slices.ContainsFunc(route.Endpoints, differs) {
			return true
		}
	}
	return false
}
