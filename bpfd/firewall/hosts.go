package firewall

import (
	"net/netip"
	"slices"

	"github.com/google/nftables"

	"colloid.net/internal/hostnet/dnat"
	"colloid.net/internal/hostnet/nft"
	"colloid.net/ipc/clusternet"
)

// confineToOtherHosts keeps containers from reaching other hosts with this host's address, which those may trust.
// published holds the statements that translate the cluster's ports.
//
// Connections to an edge or a published port take the cluster network. Those to a port that an instance holds on the
// other host pass, because that is open to all. The rest are marked, and runnerd applies host policy to them.
func (f family) confineToOtherHosts(published []nft.Expr) {
	var hosts []nftables.SetElement
	addresses, detours := map[uint32][]netip.Addr{}, dnat.Table{}
	for _, p := range f.Peers {
		for _, text := range p.Addresses {
			if address := netip.MustParseAddr(text); address.Is6() == f.ipv6 {
				hosts = append(hosts, nftables.SetElement{Key: address.AsSlice()})
				addresses[p.Subnet] = append(addresses[p.Subnet], address)
			}
		}

		for _, text := range p.Edge {
			edge := netip.MustParseAddrPort(text)
			frontend := dnat.Frontend{Address: edge.Addr(), Port: edge.Port()}
			detours[frontend] = []netip.AddrPort{netip.AddrPortFrom(f.addr(clusternet.Gateway(p.Subnet)), edge.Port())}
		}
	}

	isHost := nft.In(f.Set(f.table, "hosts_v"+f.suffix, hosts, nil, f.dataType))
	toHost := slices.Concat(nft.From(f.local()), nft.Destination(f.ipv6), isHost)
	for _, translate := range slices.Concat(f.builder().Balance("detours", detours), published) {
		f.Rule(f.containerNAT, toHost, translate)
	}

	held := map[dnat.Frontend]bool{}
	var open []dnat.Frontend
	for _, s := range f.Services {
		for _, port := range s.PeerPorts {
			for _, address := range addresses[port.Subnet] {
				if frontend := (dnat.Frontend{Address: address, Port: uint16(port.Number), UDP: port.Udp}); !held[frontend] {
					held[frontend], open = true, append(open, frontend)
				}
			}
		}
	}

	for _, match := range f.builder().Match("held", open) {
		f.Rule(f.otherHosts, match, nft.Accept)
	}
	f.Rule(f.otherHosts, toHost, nft.Mark(clusternet.OtherHostMark))
}

// translateEdge leads connections from the tunnel to an edge that listens on one address of this host.
func (f family) translateEdge() {
	for _, text := range f.Edge {
		listener := netip.MustParseAddrPort(text)
		if address := listener.Addr(); !address.IsUnspecified() && address.Is6() == f.ipv6 {
			f.Rule(f.containerNAT, fromTunnel, nft.ToAddr(f.addr(clusternet.Gateway(f.Subnet))), nft.TCP, nft.ToPort(listener.Port()),
				nft.Value(address.AsSlice()...), nft.DNAT(f.ipv6, 0))
		}
	}
}
