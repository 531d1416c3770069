package balancer

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"colloid.net/bpfd/datapath"
	"colloid.net/internal/hostnet/nft"
	"colloid.net/ipc/clusternet"
)

// Reasons for a drop.
const (
	noBackend  = "no_backend"
	closedPort = "closed_port"
	invalid    = "invalid"
)

// Port is one port of a VIP.
type Port struct {
	netip.AddrPort
	Protocol uint8
}

// Counters holds the traffic from clients since bpfd started or the port was added.
type Counters struct {
	Drops   map[netip.Addr]map[string]uint64   // packets by reason
	Traffic map[Port]map[uint32]datapath.Count // by the subnet of the backend's cell
}

func dropCounter(vip netip.Addr, reason string) string {
	return fmt.Sprintf("%s_%x", reason, vip.AsSlice())
}

func trafficCounter(frontend int, b backend) string { return fmt.Sprintf("port%d_%x", frontend, b.ID) }

func (r rules) count(f frontend, reason string) nft.Expr {
	return r.Counter(r.table, dropCounter(f.Addr(), reason))
}

// countTraffic counts the requests that nftables has translated, by port and backend.
func (r rules) countTraffic(p plan) {
	conntrack := func(key expr.CtKey, value ...byte) nft.Expr {
		return slices.Concat(nft.Expr{&expr.Ct{Key: key, Register: 1}}, nft.Equal(value...))
	}
	var translated *nftables.Chain

	for _, hook := range []*nftables.ChainHook{nftables.ChainHookPrerouting, nftables.ChainHookOutput} {
		base := r.Chain(r.table, fmt.Sprint("count", *hook), nftables.ChainTypeFilter, hook, -80)
		translated = r.Branch(base, "translated", nft.Translated, conntrack(expr.CtKeyDIRECTION, 0))
	}

	for i, f := range p.frontends {
		port := r.Branch(translated, fmt.Sprint("port", i), nft.Family(f.Addr().Is6()), nft.Protocol(f.protocol),
			conntrack(expr.CtKeyDST, f.Addr().AsSlice()...), conntrack(expr.CtKeyPROTODST, nft.Port(f.Port())...))
		for _, b := range f.backends {
			r.Rule(port, nft.ToAddr(b.address), r.Counter(r.table, trafficCounter(i, b)), nft.Accept)
		}
	}
}

// Counters adds the kernel's counts to the totals and returns them.
func (b *Balancer) Counters() Counters {
	total := Counters{map[netip.Addr]map[string]uint64{}, map[Port]map[uint32]datapath.Count{}}
	current := b.rules.Counters()
	increase := func(name string) datapath.Count {
		now, last := current[name], b.collected[name]
		if now.Packets <= last.Packets {
			return datapath.Count{}
		}
		b.collected[name] = now
		return datapath.Count{Packets: now.Packets - last.Packets, Bytes: now.Bytes - last.Bytes}
	}

	add := func(address netip.AddrPort, protocol uint8, cell uint32, c datapath.Count) {
		if cells := total.Traffic[Port{address, protocol}]; cells != nil && c != (datapath.Count{}) {
			cells[cell] = cells[cell].Plus(c)
		}
	}

	for i, f := range b.plan.frontends {
		vip, port := f.Addr(), Port{f.AddrPort, f.protocol}
		if total.Drops[vip] == nil {
			total.Drops[vip] = map[string]uint64{}
			for _, reason := range []string{noBackend, closedPort, invalid} {
				if n := b.total.Drops[vip][reason] + increase(dropCounter(vip, reason)).Packets; n > 0 {
					total.Drops[vip][reason] = n
				}
			}
		}

		total.Traffic[port] = map[uint32]datapath.Count{}
		maps.Copy(total.Traffic[port], b.total.Traffic[port])
		for _, backend := range f.backends {
			add(f.AddrPort, f.protocol, clusternet.SubnetOf(backend.ID), increase(trafficCounter(i, backend)))
		}
	}

	if b.datapath != nil {
		b.datapath.Collect(add)
	}

	b.total = total
	return total
}
