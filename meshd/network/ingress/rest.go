package ingress

import (
	"slices"

	"colloid.net/ipc/api"
	"colloid.net/meshd/controller"
)

// restTime is the longest time for which an edge keeps its configuration without getting it again. That bounds the delay of the few
// facts which change without an event, such as the host's own networks.
const restTime = api.TrafficInterval / 2

// mayRest reports whether only a change of a key or a member can change a configuration, so that the edge need not fetch it again.
// That is not so while a timer could change it, as for a failing probe, a starting instance or a recovering edge.
func (c *Controller) mayRest(config *api.EdgeConfig, report *api.EdgeReport) bool {
	isChanging := func(route api.Route) bool {
		probe := report.Routes[route.Name()].Probe
		isFailing := probe != nil && probe.Failure != ""
		isUnready := func(e api.RouteEndpoint) bool { return e.State != api.EndpointRouting }
		awaitsInstance := slices.ContainsFunc(route.Endpoints, isUnready) || (route.Expected && len(route.Endpoints) == 0)
		return isFailing || awaitsInstance || route.Gaps != (api.RouteGaps{})
	}
	isRecovering := func(edge api.Edge) bool { return edge.Unstable }

	isSettled := c.host.Now().Sub(c.cache.changed) >= settleTime && !config.Incomplete
	return isSettled && !slices.ContainsFunc(config.Routes, isChanging) && !slices.ContainsFunc(config.Edges, isRecovering)
}

// confirm serves the api.CodeEdgeSync of an edge whose report has not changed. It reports whether the edge's configuration is
// still current.
func (c *Controller) confirm() (isCurrent bool) {
	now, reach := c.host.Now(), controller.ReachOf(c.host)

	// A suspicion begins without an event.
	isCurrent = c.report != nil && !c.cache.restEnds.Reached(now) && reach.Reached == reach.Total
	if isCurrent {
		c.silentAt = now.Add(reportTimeout)
	}
	return isCurrent
}
