package network

import (
	"fmt"
	"maps"
	"net/netip"
	"reflect"
	"slices"

	"colloid.net/ipc/api"
	"colloid.net/ipc/clusternet"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/workload"
)

// Edge is a cell whose edged can be the backend of a VIP.
type Edge struct {
	Cell  wire.CellID
	Ports []uint16 // ports on which it listens on all addresses
	State schema.EndpointState
}

// SetEdges replaces the edges.
func (c *Controller) SetEdges(edges []Edge) {
	if !reflect.DeepEqual(edges, c.edges) {
		c.edges = edges
		c.changed()
	}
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
				rank = preferred // NAT would hide the client's address from any other edge
			}
			s.instances = append(s.instances, instance{
				cell: e.Cell, address: clusternet.Gateway(p.claim.Subnet), ipv6: p.claim.IPv6, rank: rank,
			})
		}
	}
	return s
}

var endpointStates = map[rank]string{
	ready: api.EndpointRouting, readyButSuspected: api.EndpointEjected, draining: api.EndpointDraining,
	unready: api.EndpointPending,
}

// RouteEndpoints returns a workload's instances, with the addresses at which this host reaches one of their ports.
// Those on dead cells are included, because only their meshd may be down.
func (c *Controller) RouteEndpoints(name string, spec *workload.Spec, port uint16) []api.RouteEndpoint {
	list := []api.RouteEndpoint{}
	for _, cell := range slices.Sorted(maps.Keys(c.endpoints[name])) {
		if m, known := c.host.Member(cell); !known || m.State == schema.Gone {
			continue
		}
		for _, i := range c.endpoints[name][cell].Instances {
			if i.State == schema.EndpointExited {
				continue
			}
			e := api.RouteEndpoint{
				ID: fmt.Sprintf("%s-%d-%x", cell, i.Slot, i.Digest), Cell: cell.String(),
				State: endpointStates[rankOf(i.State, min(c.observe(cell).health, suspected))],
			}
			if address := c.addressOf(cell, i, spec, port); address.IsValid() {
				e.Address = address.String()
			}
			list = append(list, e)
		}
	}
	return list
}

// addressOf prefers the cluster network and falls back to a published port. A peer's record cannot name an address
// outside its own subnet.
func (c *Controller) addressOf(cell wire.CellID, i schema.EndpointInstance, spec *workload.Spec, port uint16) netip.AddrPort {
	self, p, container := c.host.Self(), c.peer(cell), spec.Runtime == workload.RuntimeOCI
	tunnel := p != nil && c.up()
	switch {
	case i.Pod.IsValid() && (cell == self.ID || tunnel && clusternet.Prefix(p.claim.Subnet).Contains(i.Pod)):
		return netip.AddrPortFrom(i.Pod, port)
	case tunnel && !container:
		return netip.AddrPortFrom(clusternet.Addr(clusternet.Gateway(p.claim.Subnet)), port)
	}
	host := self.Address
	if m, _ := c.host.Member(cell); cell != self.ID {
		host = m.Address.Addr().Unmap()
	}
	for _, declared := range spec.Ports {
		// The instance's record shows that host policy admitted the port.
		if declared.Container == port && declared.Protocol == workload.TCP && declared.Host != 0 &&
			slices.Contains(i.Ports, declared.Host) {
			return netip.AddrPortFrom(host, declared.Host)
		}
	}
	return netip.AddrPort{}
}
