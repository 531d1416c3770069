package ingress

import (
	"slices"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
)

const (
	// settleTime is how long after a change the routes are not cached, because other controllers may still be acting on it.
	settleTime = 3 * time.Second
	// cacheTime is the longest use of cached routes.
	cacheTime = 10 * time.Second
)

// routeCache holds the routes while no key and no member changes. An idle edge would have them built twice a second.
type routeCache struct {
	routes           []api.Route
	changed, expires clock.Instant
	restEnds         clock.Instant // until then, the local edge's configuration counts as current
}

// ClusterChanged implements controller.Controller.
func (c *Controller) ClusterChanged() { c.forgetRoutes() }

func (c *Controller) forgetRoutes() { c.cache = routeCache{changed: c.host.Now()} }

// allRoutes returns the routes of the ingress lines, followed by the derived ones. The caller must not modify their maps and slices.
func (c *Controller) allRoutes() []api.Route {
	if !c.workloads.HasExposed() {
		return nil
	}

	// A suspicion begins and ends without an event.
	if reach := controller.ReachOf(c.host); reach.Reached < reach.Total {
		c.forgetRoutes()
	}

	now := c.host.Now()
	if now.Sub(c.cache.changed) < settleTime {
		return c.buildRoutes()
	}
	if c.cache.expires.Reached(now) {
		c.cache.routes = c.buildRoutes()
		c.cache.expires = now.Add(cacheTime)
	}

	// Whether an instance is expected depends on the clock.
	routes, isCutOff := slices.Clone(c.cache.routes), c.isCutOff()
	for i := range routes {
		routes[i].Expected = !isCutOff && c.workloads.ExpectsInstance(c.keyOf(routes[i]))
	}
	return routes
}
