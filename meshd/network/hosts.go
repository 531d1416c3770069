package network

import (
	"net/netip"
	"slices"

	"colloid.net/internal/workload"
	"colloid.net/ipc/bpfpb"
	"colloid.net/ipc/clusternet"
	"colloid.net/meshd/clock"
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

func (c *Controller) edgeOn(cell wire.CellID) Edge {
	if at := slices.IndexFunc(c.edges, func(e Edge) bool { return e.Cell == cell }); at >= 0 {
		return c.edges[at]
	}
	return Edge{}
}

// describeHost adds the addresses of a peer's host to its message, with those at which its edge listens.
func (c *Controller) describeHost(p *peer, m *bpfpb.Peer) {
	for _, address := range p.claim.Addresses {
		proof := p.proofs[address]
		isVIP := slices.ContainsFunc(c.vips, func(v VIP) bool { return v.Address.Addr() == address })
		switch {
		case isVIP, proof.expires == clock.Never:
			continue
		case proof.isProven:
			m.Addresses = append(m.Addresses, address.String())
		default:
			m.Unproven = append(m.Unproven, address.String())
		}

		for _, listener := range c.edgeOn(p.id).Listeners {
			if listener.Addr().IsUnspecified() || listener.Addr() == address {
				m.Edge = append(m.Edge, netip.AddrPortFrom(address, listener.Port()).String())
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
