package network

import (
	"net/netip"
	"slices"

	"colloid.net/internal/workload"
	"colloid.net/ipc/bpfpb"
	"colloid.net/ipc/clusternet"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// A container's packet leaves its host with the host's address, so no other host can tell the two apart. The
// container's own host therefore confines it, and needs the other hosts' addresses and what they offer to containers.

// ownAddresses returns the addresses that this cell claims for its host, beginning with the cell's own.
func (c *Controller) ownAddresses() (list []netip.Addr) {
	for _, text := range c.bpfd.Addresses {
		if address, err := netip.ParseAddr(text); err == nil {
			list = append(list, address)
		}
	}

	if at := slices.Index(list, c.host.Self().Address); at > 0 {
		list[0], list[at] = list[at], list[0]
	}
	return list[:min(len(list), schema.NetworkAddressesMax)]
}

// addressesOf returns the addresses at which this host's containers would reach a peer's host.
func (c *Controller) addressesOf(p *peer) []netip.Addr {
	// A peer behind a NAT is in another private network, whose addresses may belong to other machines in this one.
	isBehindNAT := !p.observed.Direct || !slices.Contains(p.claim.Addresses, p.observed.Address.Addr().Unmap())

	return slices.DeleteFunc(slices.Clone(p.claim.Addresses), func(address netip.Addr) bool {
		isVIP := slices.ContainsFunc(c.vips, func(v VIP) bool { return v.Address.Addr() == address })
		return isVIP || (isBehindNAT && !clusternet.IsPublic(address))
	})
}

func (c *Controller) edgeOn(cell wire.CellID) Edge {
	if at := slices.IndexFunc(c.edges, func(e Edge) bool { return e.Cell == cell }); at >= 0 {
		return c.edges[at]
	}
	return Edge{}
}

// describeHost adds a peer's addresses to its message, and the detours by which containers reach its edge.
func (c *Controller) describeHost(self wire.CellID, p *peer, m *bpfpb.Peer) {
	own := c.edgeOn(self)
	for _, address := range c.addressesOf(p) {
		m.Addresses = append(m.Addresses, address.String())

		// A peer has proven only the address of its path. It must not obtain the traffic to any other by claiming it,
		// so this host's edge, which has the same routes, takes that. Without one there is no choice.
		isProven := p.observed.Direct && address == p.observed.Address.Addr().Unmap()
		for _, listener := range c.edgeOn(p.id).Listeners {
			if !listener.Addr().IsUnspecified() && listener.Addr() != address {
				continue
			}

			detour := &bpfpb.Detour{Address: netip.AddrPortFrom(address, listener.Port()).String()}
			switch {
			case isProven || len(own.Ports) == 0:
				m.Detours = append(m.Detours, detour)
			case slices.Contains(own.Ports, listener.Port()):
				detour.Local = true
				m.Detours = append(m.Detours, detour)
			}
		}
	}
}

// peerPorts returns the ports that the service's instances hold on other hosts: those of processes and modules, and
// those with mode=host.
func (s *service) peerPorts(ownSubnet uint32) (ports []*bpfpb.PeerPort) {
	for _, i := range s.instances {
		subnet := clusternet.SubnetOf(i.address)
		isHeld := func(port workload.Port) bool {
			return port.Host != 0 && !i.spec.IsOnEveryCell(port) && !port.Address.IsLoopback()
		}
		if subnet == ownSubnet || s.isForEdges() || !slices.ContainsFunc(i.spec.Ports, isHeld) {
			continue
		}

		for _, port := range i.spec.EachPort() {
			if isHeld(port) {
				ports = append(ports, &bpfpb.PeerPort{Subnet: subnet, Number: uint32(port.Host), Udp: port.Protocol == workload.UDP})
			}
		}
	}

	return ports
}
