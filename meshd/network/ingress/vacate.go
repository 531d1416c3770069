package ingress

import (
	"slices"

	"colloid.net/internal/workload"
)

// An edge's sockets stand in for those of a direct proxy. A cluster with such a proxy has no routes, so its edges give the ports up
// while the proxy is stopped, as Docker would.

// portsToVacate returns the ports of a workload that no edge may keep.
func portsToVacate(spec *workload.Spec) (ports []uint16) {
	if spec.Replicas > 0 || !spec.IsDirectProxy() {
		return nil
	}

	for _, port := range spec.ProxyPorts() {
		ports = append(ports, port.Host)
	}
	return ports
}

// vacatedPorts returns the value of api.EdgeConfig.Vacate.
func (c *Controller) vacatedPorts() (ports []uint16) {
	for _, spec := range c.workloads.Exposed() {
		if spec.NeedsEdge() { // a partition can leave a route beside a direct proxy
			return nil
		}
		ports = append(ports, portsToVacate(spec)...)
	}
	return ports
}

// holdsPortOf reports whether this cell's edge has yet to give up a port of a workload.
func (c *Controller) holdsPortOf(key string) bool {
	if c.report == nil {
		return false
	}

	isHeld := func(port uint16) bool {
		return c.report.Edge.ListensOn(port) && !slices.Contains(c.report.Vacated, port) && slices.Contains(c.vacatedPorts(), port)
	}
	for exposed, spec := range c.workloads.Exposed() {
		if exposed == key {
			return slices.ContainsFunc(portsToVacate(spec), isHeld)
		}
	}
	return false
}
