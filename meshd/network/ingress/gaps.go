package ingress

import (
	"slices"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/network"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/gap"
)

// projectOf returns the members of a route's project.
func (c *Controller) projectOf(route api.Route) []gap.Member {
	return c.workloads.Project(c.keyOf(route))
}

func isRouted(route api.Route, m gap.Member) bool {
	return schema.WorkloadName(m.Key) == route.Workload
}

// gapsOf sums up the gaps of a project for one of its routes.
func (c *Controller) gapsOf(route api.Route, project []gap.Member) (gaps api.RouteGaps) {
	hold := time.Duration(route.HoldSeconds) * time.Second
	extend := func(d *time.Duration, end clock.Instant) { *d = max(*d, end.Sub(c.host.Now())) }

	for _, m := range project {
		if !m.IsExpected {
			continue
		}

		extend(&gaps.Open, m.End(hold))
		extend(&gaps.Unsettled, m.Settled(hold))
		if m.IsRequired {
			extend(&gaps.Required, m.End(hold))
		}
		if !isRouted(route, m) {
			extend(&gaps.Excused, m.Settled(hold))
		}
	}

	return gaps
}

// stopID names a stopping instance to the routes of its project's other services.
func stopID(cell wire.CellID, name string, slot uint16, digest uint64) string {
	return name + "-" + network.EndpointID(cell, slot, digest, 0)
}

// stopsOf returns the value of api.Route.Stops.
func (c *Controller) stopsOf(route api.Route, project []gap.Member) (ids []string) {
	for _, m := range project {
		if m.IsJob || isRouted(route, m) {
			continue
		}

		name := schema.WorkloadName(m.Key)
		for _, e := range c.workloads.Endpoints(name) {
			if e.State == schema.EndpointStopping {
				ids = append(ids, stopID(e.Cell, name, e.Slot, e.Digest))
			}
		}
	}

	return ids
}

// StillRoute reports whether an edge that stays in service has yet to confirm the stop of a local instance. That concerns
// the routes of its workload, and all routes of project unless that is "".
func (c *Controller) StillRoute(name, project string, slot uint16, digest uint64) bool {
	routes := c.allRoutes()
	self := c.host.Self().ID

	for cell, edge := range c.edges() {
		if !edge.Up || edge.Suspected || edge.Stopping {
			continue
		}

		for _, route := range routes {
			var id string
			switch {
			case route.Workload == name:
				id = network.EndpointID(self, slot, digest, route.Port)
			case route.Project == project && project != "":
				id = stopID(self, name, slot, digest)
			default:
				continue
			}

			if c.stateOf(cell, route, id) != api.EndpointWithdrawn {
				return true
			}
		}
	}

	return false
}

// HasRequests reports whether an edge may have open requests at a local instance that is draining. An edge that still routes to
// the instance has yet to say.
func (c *Controller) HasRequests(name string, slot uint16, digest uint64) bool {
	routes := slices.DeleteFunc(slices.Clone(c.allRoutes()), func(r api.Route) bool { return r.Workload != name })
	for cell, edge := range c.edges() {
		if !edge.Up || edge.Suspected {
			continue
		}

		for _, route := range routes {
			state := c.stateOf(cell, route, network.EndpointID(c.host.Self().ID, slot, digest, route.Port))
			if state == api.EndpointFinishing || state == api.EndpointRouting {
				return true
			}
		}
	}

	return false
}
