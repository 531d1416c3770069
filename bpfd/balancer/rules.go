package balancer

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"colloid.net/bpfd/datapath"
	"colloid.net/internal/hostnet/dnat"
	"colloid.net/internal/hostnet/nft"
)

const tableName = "colloid-vip"

type rules struct {
	*nft.Batch
	table                             *nftables.Table
	arriving, translate, untranslated *nftables.Chain
	hostTranslate, hostUntranslated   *nftables.Chain
}

func installRules(p plan, previous nft.Installed) (nft.Installed, error) {
	const filter, nat = nftables.ChainTypeFilter, nftables.ChainTypeNAT
	r := rules{Batch: nft.NewBatch()}
	r.table = r.Table(nftables.TableFamilyINet, tableName)
	r.arriving = r.Chain(r.table, "arriving", filter, nftables.ChainHookPrerouting, -130)
	r.translate = r.Chain(r.table, "translate", nat, nftables.ChainHookPrerouting, -120)
	r.untranslated = r.Chain(r.table, "untranslated", filter, nftables.ChainHookPrerouting, -90)
	r.hostTranslate = r.Chain(r.table, "host_translate", nat, nftables.ChainHookOutput, -120)
	r.hostUntranslated = r.Chain(r.table, "host_untranslated", filter, nftables.ChainHookOutput, -90)

	var vips []frontend // one for each address
	for _, f := range p.frontends {
		if !slices.ContainsFunc(vips, func(other frontend) bool { return other.Addr() == f.Addr() }) {
			vips = append(vips, f)
		}
	}

	r.skipOtherTraffic(vips, append([]string{datapath.Device}, p.interfaces...))
	if p.device != 0 {
		r.guardTunnel(p)
	}

	for _, f := range vips {
		r.Rule(r.untranslated, nft.ToAddr(f.Addr()), nft.Invalid, r.count(f, invalid), nft.Drop)
	}

	r.balance(p, false)
	r.balance(p, true)
	for _, f := range p.frontends {
		r.refuse(slices.Concat(nft.ToAddr(f.Addr()), nft.Protocol(f.protocol), nft.ToPort(f.Port())), r.count(f, noBackend))
	}

	for _, f := range vips {
		r.finish(f)
	}

	r.countTraffic(p)
	return r.Commit(previous)
}

func addressType(ipv6 bool) nftables.SetDatatype {
	if ipv6 {
		return nftables.TypeIP6Addr
	}
	return nftables.TypeIPAddr
}

// skipOtherTraffic leaves the chains early for packets that are not for a VIP. Until a VIP is active its address may
// belong to another machine, which this host and its containers must still reach.
func (r rules) skipOtherTraffic(vips []frontend, interfaces []string) {
	var inside nft.Expr
	for _, name := range interfaces {
		inside = append(inside, nft.Not(nft.Input(name))...)
	}

	for i, ipv6 := range []bool{false, true} {
		notIn := func(name string, all bool) nft.Expr {
			var elements []nftables.SetElement
			for _, f := range vips {
				if f.Addr().Is6() == ipv6 && (all || f.active) {
					elements = append(elements, nftables.SetElement{Key: f.Addr().AsSlice()})
				}
			}
			set := r.Set(r.table, fmt.Sprint(name, 4+2*i), elements, nil, addressType(ipv6))
			return slices.Concat(nft.Destination(ipv6), nft.Not(nft.In(set)))
		}

		unknown, inactive := notIn("vips", true), notIn("active", false)
		for _, chain := range []*nftables.Chain{r.arriving, r.translate, r.untranslated} {
			r.Rule(chain, unknown, nft.Accept)
			r.Rule(chain, inside, inactive, nft.Accept)
		}

		r.Rule(r.hostTranslate, inactive, nft.Accept)
		r.Rule(r.hostUntranslated, inactive, nft.Accept)
	}

	const neighborSolicitation = 135 // gwd answers it from a packet socket
	r.Rule(r.arriving, nft.ICMP(unix.IPPROTO_ICMPV6, neighborSolicitation), nft.Drop)
}

// balance sends each new connection to a random ready backend.
func (r rules) balance(p plan, ipv6 bool) {
	// choose returns the translations to the eligible backends. They do not match a frontend that has none.
	choose := func(name string, eligible func(frontend, backend) bool) []nft.Expr {
		table := dnat.Table{}
		for _, f := range p.frontends {
			for _, b := range f.backends {
				if eligible(f, b) {
					table[f.key()] = append(table[f.key()], netip.AddrPortFrom(b.address, b.port))
				}
			}
		}

		return dnat.Builder{Batch: r.Batch, Table: r.table, IPv6: ipv6}.Balance(name, table)
	}
	if p.device != 0 {
		local := choose("local", func(f frontend, b backend) bool { return f.tunneled && b.local && b.Ready })

		// The gateway may not know yet that the instance is draining.
		draining := choose("draining", func(f frontend, b backend) bool { return f.tunneled && b.local })
		for _, translate := range slices.Concat(local, draining) {
			r.Rule(r.translate, decapsulated, translate)
		}

		// The BPF programs have already diverted the connections for tunneled backends.
		rest := choose("untunneled", func(f frontend, b backend) bool { return f.tunneled && b.Ready && !b.Tunnel.IsValid() })
		for _, translate := range rest {
			for _, name := range p.interfaces {
				r.Rule(r.translate, nft.Input(name), translate)
			}
		}
	}

	for _, translate := range choose("ready", func(_ frontend, b backend) bool { return b.Ready }) {
		r.Rule(r.translate, translate)
		r.Rule(r.hostTranslate, translate)
	}
}

func (r rules) refuse(match, count nft.Expr) {
	for _, chain := range []*nftables.Chain{r.untranslated, r.hostUntranslated} {
		r.Rule(chain, match, nft.TCP, count, nft.Reset)
		r.Rule(chain, match, count, nft.Reject)
	}
}

// finish answers ping and refuses the VIP's other ports.
func (r rules) finish(f frontend) {
	vip := f.Addr()
	echo := nft.ICMP(unix.IPPROTO_ICMP, 8)
	if vip.Is6() {
		echo = nft.ICMP(unix.IPPROTO_ICMPV6, 128)
	}

	self := nft.Value(f.source.AsSlice()...)
	r.Rule(r.translate, nft.ToAddr(vip), echo, self, nft.DNAT(vip.Is6(), 0))
	r.Rule(r.hostTranslate, nft.ToAddr(vip), echo, self, nft.DNAT(vip.Is6(), 0))
	r.refuse(nft.ToAddr(vip), r.count(f, closedPort))
}
