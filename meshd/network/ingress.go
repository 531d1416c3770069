package network

import (
	"cmp"
	"fmt"
	"net/netip"
	"reflect"
	"slices"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/clusternet"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// Edge is a cell whose edged can be the backend of a VIP.
type Edge struct {
	Cell  wire.CellID
	Ports []uint16 // ports on which it listens on all addresses
	State schema.EndpointState
	// Listeners holds all its addresses and ports. The address is unspecified for each of Ports.
	Listeners []netip.AddrPort
}

// SetEdges replaces the edges.
func (c *Controller) SetEdges(edges []Edge) {
	if !reflect.DeepEqual(edges, c.edges) {
		c.edges = edges
		c.changed()
	}
}

// localEdgeAddresses returns the address at which this host's containers reach its edge, if there is one. The edge of another
// host would not see a container's own address, and so could not recognize a tunnel.
func (c *Controller) localEdgeAddresses(self wire.CellID) []netip.Addr {
	for _, listener := range c.edgeOn(self).Listeners {
		switch address := listener.Addr(); {
		case address.IsUnspecified():
			return c.addresses(clusternet.Gateway(c.own.Subnet), onlyIPv4)
		case address.Is4() && !address.IsLoopback():
			return []netip.Addr{address}
		}
	}
	return nil
}

// serviceName returns the service behind a VIP. Those of the edges have a dot, which workload names cannot have.
func (v VIP) serviceName() string {
	switch {
	case v.Edges && v.Tunneled:
		return fmt.Sprintf("edges.%d.tunneled", v.Target)
	case v.Edges:
		return fmt.Sprintf("edges.%d", v.Target)
	}
	return v.Workload
}

// edgeService presents the edges behind a VIP like a process workload.
func (c *Controller) edgeService(self wire.CellID, v VIP) *service {
	s := &service{name: v.serviceName(), spec: &workload.Spec{
		Runtime: workload.RuntimeProcess, Ports: []workload.Port{{Host: v.Target, Container: v.Target}},
	}}
	for _, e := range c.edges {
		if p := c.reachable(self, e.Cell); p != nil && slices.Contains(e.Ports, v.Target) {
			rank := rankOf(e.State, p.observed.health)
			if rank == ready && e.Cell == self && !v.Tunneled {
				// NAT would hide the client's address from any other edge. A tunnel preserves it for all of them.
				rank = preferred
			}
			s.instances = append(s.instances, instance{
				cell: e.Cell, spec: s.spec, address: clusternet.Gateway(p.claim.Subnet), ipv6: p.claim.IPv6, rank: rank,
			})
		}
	}

	return s
}

var endpointStates = map[rank]string{
	ready: api.EndpointRouting, readyButSuspected: api.EndpointEjected, draining: api.EndpointDraining,
	unready: api.EndpointPending,
}

// RouteEndpoints returns the instances of a workload, with the addresses at which this host reaches them for a route.
// Those on dead cells are included, because only their meshd may be down.
func (c *Controller) RouteEndpoints(name string, spec *workload.Spec, route workload.Ingress) []api.RouteEndpoint {
	return c.edgeEndpoints(name, spec, route.Port, func(i controller.Endpoint, _ *api.RouteEndpoint) netip.AddrPort {
		return c.addressOf(i.Cell, i.EndpointInstance, i.Spec, routePort(i.Spec, spec, route))
	})
}

// ProxyEndpoints is like RouteEndpoints for one of a workload's ProxyPorts.
func (c *Controller) ProxyEndpoints(name string, spec *workload.Spec, port workload.Port) []api.RouteEndpoint {
	return c.edgeEndpoints(name, spec, port.Container, func(i controller.Endpoint, e *api.RouteEndpoint) netip.AddrPort {
		e.ProxyProtocol = i.Spec.ProxyProtocol
		target := publishedTarget(i.Spec, spec, port)
		address := c.addressOf(i.Cell, i.EndpointInstance, i.Spec, target)

		// Outside the cluster network, a public client would appear to come from this host.
		if target == 0 || address.Addr() != i.Pod {
			return netip.AddrPort{}
		}
		return address
	})
}

// HasLostPorts reports whether a workload publishes none of its ports, because another workload claims one of them.
func (c *Controller) HasLostPorts(name string) bool { return c.ports.rivals[name] != "" }

// edgeEndpoints lists the instances of a workload. locate returns the address of one, whose Spec is never nil, and may add
// to its description.
func (c *Controller) edgeEndpoints(name string, spec *workload.Spec, port uint16,
	locate func(controller.Endpoint, *api.RouteEndpoint) netip.AddrPort,
) []api.RouteEndpoint {
	list := []api.RouteEndpoint{}
	for _, i := range c.workloads.Endpoints(name) {
		if m, known := c.host.Member(i.Cell); !known || m.State == schema.Gone || i.State == schema.EndpointExited {
			continue
		}

		health := min(c.observe(i.Cell).health, suspected) // a dead cell counts only as suspected
		e := api.RouteEndpoint{
			ID: EndpointID(i.Cell, i.Slot, i.Digest, port), Cell: i.Cell.String(),
			State: endpointStates[rankOf(i.State, health)], Replica: fmt.Sprint(i.Slot), Restarts: i.Restarts,
			Stopping: i.State == schema.EndpointStopping, Suspected: health == suspected,
		}
		if e.Suspected && i.Superseded {
			e.State = api.EndpointPending // an edge would prefer a draining instance to the suspected successor beside it
		}
		if spec.EveryCell {
			e.Replica = e.Cell
		}

		i.Spec = cmp.Or(i.Spec, spec)
		if address := locate(i, &e); address.IsValid() {
			e.Address = address.String()
		}

		list = append(list, e)
	}

	return list
}

// EndpointID returns the ID of an api.RouteEndpoint. The route's port keeps an edge's report from before a change of the
// route from counting afterwards.
func EndpointID(cell wire.CellID, slot uint16, digest uint64, port uint16) string {
	return fmt.Sprintf("%s-%d-%x-%d", cell, slot, digest, port)
}

// routePort returns the port on which a running revision serves a route of the desired one.
func routePort(running, desired *workload.Spec, route workload.Ingress) uint16 {
	// portIn can translate only a port that the spec declares. For any other, the running revision's own route tells.
	declared := slices.ContainsFunc(desired.Ports, func(p workload.Port) bool { return p.Container == route.Port })
	for _, old := range running.Ingress {
		if !declared && old.Name() == route.Name() {
			return old.Port
		}
	}
	return portIn(running, desired, route.Port, workload.TCP)
}

// addressOf returns the address at which this host reaches a TCP port of an instance, or an invalid one. It prefers the
// cluster network and falls back to a published port. A peer's record cannot name an address outside its own subnet.
func (c *Controller) addressOf(cell wire.CellID, i schema.EndpointInstance, spec *workload.Spec, port uint16) netip.AddrPort {
	self, p := c.host.Self(), c.peer(cell)
	isContainer := spec.Runtime == workload.RuntimeOCI
	hasTunnel := p != nil && c.up() // p is nil for this cell itself
	inPeerSubnet := hasTunnel && i.Pod.IsValid() && clusternet.Prefix(p.claim.Subnet).Contains(i.Pod)

	switch {
	case i.Pod.IsValid() && (cell == self.ID || inPeerSubnet):
		return netip.AddrPortFrom(i.Pod, port)
	case hasTunnel && !isContainer: // a process or module listens on its cell's gateway address
		return netip.AddrPortFrom(clusternet.Addr(clusternet.Gateway(p.claim.Subnet)), port)
	}

	// The cluster network does not lead to the instance, so use a port on its host's own address.
	host := self.Address
	if m, _ := c.host.Member(cell); cell != self.ID {
		host = m.Address.Addr().Unmap()
	}

	for _, declared := range spec.Ports {
		publishes := declared.Container == port && declared.Protocol == workload.TCP && declared.Host != 0
		// The instance's record shows that host policy admitted the port.
		if publishes && slices.Contains(i.Ports, declared.Host) {
			return netip.AddrPortFrom(host, declared.Host)
		}
	}

	return netip.AddrPort{}
}
