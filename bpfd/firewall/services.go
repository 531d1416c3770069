package firewall

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"colloid.net/internal/hostnet/dnat"
	"colloid.net/internal/hostnet/nft"
	"colloid.net/ipc/bpfpb"
	"colloid.net/ipc/clusternet"
)

func (f family) builder() dnat.Builder {
	return dnat.Builder{Batch: f.Batch, Table: f.table, IPv6: f.ipv6}
}

// balance translates service addresses and published ports to a random backend.
func (f family) balance() {
	reachable := map[uint32]bool{f.Subnet: true}
	for _, p := range f.Peers {
		reachable[p.Subnet] = p.Ipv6 || !f.ipv6
	}

	services, published := dnat.Table{}, dnat.Table{}
	var unserved []dnat.Frontend
	for _, s := range f.Services {
		backends := s.Backends
		if len(backends) == 0 {
			backends = s.Fallbacks
		}

		backends = slices.DeleteFunc(slices.Clone(backends), func(b uint32) bool { return !reachable[clusternet.SubnetOf(b)] })
		frontend := dnat.Frontend{Address: f.addr(s.Address)}
		for _, backend := range backends {
			services[frontend] = append(services[frontend], netip.AddrPortFrom(f.target(backend), 0))
		}

		if len(backends) == 0 {
			unserved = append(unserved, frontend)
		}
		if len(backends) == 0 || len(s.Backends) == 0 {
			f.loopBack(s)
		}

		f.addPublished(published, s, backends)
	}

	for _, translate := range f.builder().Balance("services", services) {
		f.Rule(f.containerNAT, nft.From(f.local()), translate)
		f.Rule(f.hostNAT, translate)
	}

	for _, match := range f.builder().Match("unserved", unserved) {
		f.refuse(f.forward, nft.From(f.local()), match)
		f.refuse(f.output, match)
	}

	// runnerd marks a connection only if it holds the port and the host's firewall has accepted the client.
	toPublished := f.builder().Balance("published", published)
	for _, translate := range toPublished {
		f.Rule(f.containerNAT, nft.HasMark(clusternet.PublishedMark), translate)
		f.Rule(f.hostNAT, nft.HasMark(clusternet.PublishedMark), translate)
	}

	f.confineToOtherHosts(toPublished)
	f.translateEdge()

	f.dropUnassigned()
	gateway := clusternet.Gateway(f.Subnet)
	f.Rule(f.containerNAT, fromTunnel, nft.ToAddr(f.addr(gateway)), f.hostPorts,
		nft.Value(f.target(gateway).AsSlice()...), nft.DNAT(f.ipv6, 0))
	f.masquerade()
}

// dropUnassigned drops the packets to a service that is not configured yet. Conntrack would otherwise remember that they are
// not translated, and the client's further attempts would fail too.
func (f family) dropUnassigned() {
	toServices := nft.To(f.prefix(f.Range.Services()))
	f.Rule(f.postrouting, toTunnel, toServices, nft.Drop)
	if f.ipv6 {
		return // the whole block is routed to the tunnel
	}

	unassigned := f.Branch(f.forward, "unassigned", nft.From(f.local()), toServices)
	for _, neighbours := range f.Neighbours {
		f.Rule(unassigned, nft.To(neighbours), nft.Accept)
	}
	f.Rule(unassigned, nft.Drop)
}

// loopBack leads the local instances of a service to themselves. One that checks its health through its own name must
// be able to become the first backend.
func (f family) loopBack(s *bpfpb.Service) {
	for _, instance := range s.Instances {
		if f.isLocal(instance) {
			f.Rule(f.containerNAT, nft.ToAddr(f.addr(s.Address)), nft.Source(f.ipv6),
				nft.Equal(f.addr(instance).AsSlice()...), nft.Source(f.ipv6), nft.DNAT(f.ipv6, 0))
		}
	}
}

func (f family) isLocal(instance uint32) bool { return clusternet.SubnetOf(instance) == f.Subnet }

// publishedBackends returns those of a service's backends that serve a published port. It prefers local ones, which see
// the client's address.
func (f family) publishedBackends(p *bpfpb.PublishedPort, backends []uint32) []uint32 {
	var local, remote []uint32
	for _, backend := range backends {
		// A subnet's other addresses lead to its host, whose own services meshd must not be able to publish.
		number := backend - clusternet.SubnetOf(backend)
		isContainer := 1 < number && number < 255
		switch {
		case !isContainer || slices.Contains(p.Excluded, backend):
		case f.isLocal(backend):
			local = append(local, backend)
		default:
			remote = append(remote, backend)
		}
	}

	if len(local) > 0 {
		return local
	}

	return remote
}

// addPublished adds the published ports of a service.
func (f family) addPublished(table dnat.Table, s *bpfpb.Service, backends []uint32) {
	for _, p := range s.Published {
		address, _ := netip.AddrFromSlice(p.Address)
		frontend := dnat.Frontend{Address: clusternet.TranslatedAt(address), Port: uint16(p.Port), UDP: p.Udp}
		targets := map[uint32]uint32{}
		for _, t := range p.OtherTargets {
			targets[t.Instance] = t.Port
		}

		for _, backend := range f.publishedBackends(p, backends) {
			port := uint16(cmp.Or(targets[backend], p.Target))
			table[frontend] = append(table[frontend], netip.AddrPortFrom(f.addr(backend), port))
		}
	}
}

// masquerade makes the backends on other cells reply through this host to the clients of published ports and VIPs.
func (f family) masquerade() {
	leaving := f.Chain(f.table, "masquerade", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, beforeSNAT)
	asOutsider := nft.SNAT(f.addr(clusternet.OutsiderVia(f.Subnet, f.ipv6)))
	f.Rule(leaving, toTunnel, nft.Family(f.ipv6), nft.TCP, nft.HasPriority(clusternet.OutsiderPriority), asOutsider) // from the edge
	for _, fromEntryPoint := range f.fromEntryPoints() {
		forwarded := slices.Concat(toTunnel, fromEntryPoint)
		f.Rule(leaving, forwarded, f.fromPublic(), asOutsider)
		f.Rule(leaving, forwarded, nft.HasPriority(clusternet.OutsiderPriority), asOutsider)
		f.Rule(leaving, forwarded, nft.SNAT(f.addr(clusternet.Gateway(f.Subnet))))
	}

	// The tunnel carries only the cluster's addresses, so the backend's cell completes the translation.
	var sources []uint32
	for _, p := range f.Peers {
		sources = append(sources, clusternet.OutsiderVia(p.Subnet, f.ipv6))
	}

	outsider := clusternet.Outsider4
	if f.ipv6 {
		outsider = clusternet.Outsider6
	}

	translate := slices.Concat(nft.Source(f.ipv6), f.in("outsiders", sources), nft.SNAT(outsider))
	toProcesses := f.Chain(f.table, "masquerade_to_host", nftables.ChainTypeNAT, nftables.ChainHookInput, beforeSNAT)
	f.Rule(leaving, translate)
	f.Rule(toProcesses, translate)
}

// fromPublic matches the packets whose source is neither private nor the cluster's.
func (f family) fromPublic() nft.Expr {
	match := nft.Not(nft.From(f.prefix(f.Range.IPv4)))
	for _, private := range clusternet.Private {
		if private.Addr().Is6() == f.ipv6 {
			match = slices.Concat(match, nft.Not(nft.From(private)))
		}
	}

	return match
}

// fromEntryPoints returns the matches for the connections that this host has translated from a published port or a VIP.
func (f family) fromEntryPoints() []nft.Expr {
	block := f.prefix(f.Range.Services())
	translatedFrom := slices.Concat(nft.Translated, nft.Family(f.ipv6), nft.Expr{&expr.Ct{Key: expr.CtKeyDST, Register: 1}})
	matches := []nft.Expr{slices.Concat(translatedFrom, nft.Not(nft.Within(block)))}

	// The hosts' own network may lie among the service addresses. Each address gets a match, because nft crashes when it lists
	// a lookup of this key in a set.
	addresses := slices.Clone(f.HostAddresses)
	for _, v := range f.Vips {
		addresses = append(addresses, netip.MustParseAddr(v.Address))
	}
	for _, p := range f.Peers {
		for _, text := range p.Addresses {
			addresses = append(addresses, netip.MustParseAddr(text))
		}
	}

	slices.SortFunc(addresses, netip.Addr.Compare)
	for _, address := range slices.Compact(addresses) {
		isService := func(s *bpfpb.Service) bool { return f.addr(s.Address) == address }
		if block.Contains(address) && !slices.ContainsFunc(f.Services, isService) {
			matches = append(matches, slices.Concat(translatedFrom, nft.Within(netip.PrefixFrom(address, address.BitLen()))))
		}
	}
	return matches
}

// acceptOpenPorts lets edges, gateways and other hosts reach the ports that local instances offer to the outside.
func (f family) acceptOpenPorts() {
	var open []dnat.Frontend
	for _, s := range f.Services {
		for _, instance := range s.Instances {
			if !f.isLocal(instance) {
				continue
			}
			for _, port := range s.OpenPorts {
				if port.Number != 0 { // a frontend without a port would open all of them
					open = append(open, dnat.Frontend{Address: f.addr(instance), Port: uint16(port.Number), UDP: port.Udp})
				}
			}
		}
	}

	for _, match := range f.builder().Match("open", open) {
		f.Rule(f.forward, fromTunnel, match, nft.Accept)
	}
}
