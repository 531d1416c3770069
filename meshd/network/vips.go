package network

import (
	"cmp"
	"net/netip"
	"reflect"
	"slices"

	"colloid.net/internal/workload"
	"colloid.net/ipc/bpfpb"
	"colloid.net/meshd/mesh/wire"
)

// VIP is a port of an external address that bpfd should forward to a workload.
type VIP struct {
	Workload string // name
	Address  netip.AddrPort
	UDP      bool
	Target   uint16
	Edges    bool // forward to the edges instead
	Active   bool // a gateway holds the address

	Tunneled bool                       // path=tunnel or path=dsr
	Tunnels  map[wire.CellID]netip.Addr // where cells accept its packets in VXLAN
	Gateway  wire.CellID                // carries the replies, or 0
}

// SetVIPs replaces the VIPs.
func (c *Controller) SetVIPs(vips []VIP) {
	if !reflect.DeepEqual(vips, c.vips) {
		c.vips = vips
		c.changed()
	}
}

func (c *Controller) serviceOf(v VIP) *service {
	if s := c.service(v.serviceName()); s != nil && s.address != 0 {
		return s
	}
	return new(service)
}

// Backends returns the number of instances to which this cell would send a VIP's new connections, and how
// many of them it would reach through NAT.
func (c *Controller) Backends(v VIP) (count, translated int) {
	for _, i := range c.serviceOf(v).backends() {
		// An IPv6 VIP cannot use a backend on a host without IPv6.
		if c.claims[i.cell].IPv6 || v.Address.Addr().Is4() {
			count++
			if i.cell != c.host.Self().ID && !c.tunnels(v, c.peer(i.cell)) {
				translated++
			}
		}
	}

	return count, translated
}

// tunnels reports whether VXLAN reaches a peer, which rules out any NAT in between. Linux does not fragment VXLAN
// over IPv6, so there it carries only TCP, whose segments are clamped.
func (c *Controller) tunnels(v VIP, p *peer) bool {
	if p == nil || p.via != nil || p.observed.Punched {
		return false
	}
	local := c.host.Self().Address.Unmap()
	remote := v.Tunnels[p.id]
	untranslated := remote.IsValid() && remote == p.observed.Address.Addr().Unmap()
	carriesProtocol := local.Is4() || !v.UDP
	return untranslated && remote.Is6() == local.Is6() && carriesProtocol
}

// otherTargets lists the instances of a service that do not serve a VIP on its target port, because they run another revision.
func (v VIP) otherTargets(s *service) (list []*bpfpb.Target) {
	// The processes of a cell share an address, which the best of them gets.
	byRank := slices.SortedStableFunc(slices.Values(s.instances), func(a, b instance) int { return cmp.Compare(a.rank, b.rank) })
	seen := map[uint32]bool{}
	for _, i := range byRank {
		if port := v.targetIn(i.spec, s.spec); port != v.Target && !seen[i.address] {
			list = append(list, &bpfpb.Target{Instance: i.address, Port: uint32(port)})
		}
		seen[i.address] = true
	}

	return list
}

// targetIn returns the port on which a running revision serves the VIP.
func (v VIP) targetIn(running, desired *workload.Spec) uint16 {
	if running == desired {
		return v.Target
	}

	protocol := workload.TCP
	if v.UDP {
		protocol = workload.UDP
	}

	// portIn can translate only a port that the spec declares. For any other, the running revision's own vip line
	// tells.
	declared := slices.ContainsFunc(desired.Ports, func(p workload.Port) bool { return p.Container == v.Target })
	for _, old := range running.VIPs {
		if !declared && old.Port == v.Address.Port() && old.Protocol == protocol {
			return running.TargetOf(old)
		}
	}

	return portIn(running, desired, v.Target, protocol)
}

// vipMessages returns the VIPs as bpfd needs them.
func (c *Controller) vipMessages() (list []*bpfpb.VIP) {
	for _, v := range c.vips {
		m := &bpfpb.VIP{
			Address: v.Address.Addr().String(), Port: uint32(v.Address.Port()), Udp: v.UDP, Target: uint32(v.Target),
			Service: c.serviceOf(v).address, Active: v.Active, Tunneled: v.Tunneled, Gateway: c.claims[v.Gateway].Subnet,
			OtherTargets: v.otherTargets(c.serviceOf(v)),
		}

		for _, p := range c.peers {
			if v.Tunneled && c.tunnels(v, p) {
				m.TunnelPeers = append(m.TunnelPeers, p.claim.Subnet)
			}
		}

		list = append(list, m)
	}

	return list
}

// CellOf returns the cell that has a subnet, or 0.
func (c *Controller) CellOf(subnet uint32) wire.CellID {
	if p := c.bySubnet[subnet]; p != nil {
		return p.id
	}
	if subnet == c.own.Subnet {
		return c.host.Self().ID
	}
	return 0
}

// Probe checks a cell that seems to have failed, so that its backends are avoided sooner.
func (c *Controller) Probe(id wire.CellID) { c.paths.Probe(id) }
