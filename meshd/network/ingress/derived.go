package ingress

import (
	"maps"
	"net/netip"
	"slices"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/store/schema"
)

// The edges also send traffic to workloads that have no ingress line for it: to an own proxy, and to the services that
// forward_auth= names. These get routes too, so that their requests wait and their instances are withdrawn like any others.

// authTimeoutSeconds is how long a forward_auth service may take to answer.
const authTimeoutSeconds = 30

// tunnelsMax bounds the names in api.EdgeReport.Tunnels that are looked up.
const tunnelsMax = 64

func (c *Controller) buildRoutes() []api.Route {
	routes, _ := c.routes()
	routes = c.keepGuards(routes)
	return slices.Concat(routes, c.proxyRoutes(), c.authRoutes(routes))
}

func (c *Controller) derivedRoute(kind api.RouteKind, key string, spec *workload.Spec) api.Route {
	return api.Route{
		Kind: kind, Workload: schema.WorkloadName(key), Project: spec.Project, TLS: workload.TLSNone.String(),
		HoldSeconds: workload.IngressHoldSecondsDefault, Expected: !c.isCutOff() && c.workloads.ExpectsInstance(key),
	}
}

// proxyRoutes is like listProxyRoutes, but allocates nothing in a cluster without routes.
func (c *Controller) proxyRoutes() []api.Route {
	if !c.workloads.HasExposed() {
		return nil
	}
	return c.listProxyRoutes()
}

// listProxyRoutes returns a route for each port that a workload shares with an edge.
func (c *Controller) listProxyRoutes() (routes []api.Route) {
	for key, spec := range c.workloads.Exposed() {
		for _, port := range spec.ProxyPorts() {
			route := c.derivedRoute(api.RouteProxy, key, spec)
			route.Host, route.Port, route.Families = api.ProxyHost(port.Host), port.Container, uint8(port.Families)

			isTaken := slices.ContainsFunc(routes, func(other api.Route) bool { return other.Host == route.Host })
			if isTaken || c.network.HasLostPorts(route.Workload) || !c.sharesPort(port.Host) {
				continue
			}

			route.TimeoutSeconds = workload.IngressTimeoutSecondsMax // the proxy has its own timeouts
			route.Endpoints = c.network.ProxyEndpoints(route.Workload, spec, port)
			routes = append(routes, route)
		}
	}

	return routes
}

// sharesPort reports whether an edge in the cluster network listens on a port.
func (c *Controller) sharesPort(port uint16) bool {
	for cell, edge := range c.edges() {
		if _, hasNetwork := c.host.Value(schema.NetworkKey(cell)); hasNetwork && edge.ListensOn(port) {
			return true
		}
	}
	return false
}

// authRoutes returns a route for each service that guards one of the given routes. The edges refuse the requests of a route
// whose service is left out.
func (c *Controller) authRoutes(guarded []api.Route) (routes []api.Route) {
	services := map[string]workload.ForwardAuth{}
	for _, route := range guarded {
		if auth, ok := workload.ParseForwardAuth(route.Rules[workload.RuleForwardAuth]); ok {
			services[auth.Service()] = auth
		}
	}

	for _, service := range slices.Sorted(maps.Keys(services)) {
		auth := services[service]
		key, spec := c.workloads.Named(auth.Workload)
		if spec == nil || !spec.DeclaresPort(auth.Port) {
			continue
		}

		route := c.derivedRoute(api.RouteAuth, key, spec)
		route.Host, route.Port, route.TimeoutSeconds = service, auth.Port, authTimeoutSeconds
		route.Endpoints = c.network.RouteEndpoints(auth.Workload, spec, workload.Ingress{Port: auth.Port})
		routes = append(routes, route)
	}

	return routes
}

// localContainers returns the addresses of this host's containers of some workloads.
func (c *Controller) localContainers(names []string) (addresses []netip.Addr) {
	for _, name := range names[:min(len(names), tunnelsMax)] {
		for _, e := range c.workloads.Endpoints(name) {
			if e.Cell == c.host.Self().ID && e.Pod.IsValid() && e.State != schema.EndpointExited {
				addresses = append(addresses, e.Pod)
			}
		}
	}
	return addresses
}
