package podnet

import (
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"colloid.net/internal/hostnet/nft"
)

// afterConntrack is the priority of a chain that knows established connections, and that precedes all translations.
const afterConntrack = -150

// seal lets the sealed containers reach only each other and their resolver, and lets no other container reach them. bpfd also keeps
// them within their own networks.
func (r *rules) seal() {
	if !slices.ContainsFunc(r.names(), func(name string) bool { return r.leases[name].sealed }) {
		return
	}

	// A published port is an address of the host only until it has been translated, so the input chain would never see it.
	toHost := r.Chain(r.inet, "sealed_from_host", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, afterConntrack)
	r.Rule(toHost, nft.Not(r.from), nft.Accept)
	r.Rule(toHost, nft.Established, nft.Accept)
	for _, kind := range []byte{neighbourSolicitation, neighbourAdvertisement} {
		r.Rule(toHost, nft.ICMP(unix.IPPROTO_ICMPV6, kind), nft.Accept)
	}

	forward := r.Chain(r.inet, "sealed_forward", nftables.ChainTypeFilter, nftables.ChainHookForward, -11)
	r.Rule(forward, nft.Established, nft.Accept)

	for _, subnet := range r.subnets() {
		sealed, isIPv6 := nft.In(r.sealedAddresses(subnet)), subnet.Addr().Is6()
		from, to := slices.Concat(nft.Source(isIPv6), sealed), slices.Concat(nft.Destination(isIPv6), sealed)

		const queries = 53
		for _, protocol := range []nft.Expr{nft.UDP, nft.TCP} {
			r.Rule(toHost, nft.ToAddr(addressOf(subnet, 1)), protocol, nft.ToPort(queries), nft.Accept)
		}

		r.Rule(forward, from, to, nft.Accept)
		for _, refusal := range []nft.Expr{nft.Reset, nft.Reject} {
			r.Rule(toHost, from, nft.ToHost, refusal)
			r.Rule(forward, from, refusal)
			r.Rule(forward, to, refusal)
		}
	}
}

// sealedAddresses returns the set of the addresses from which sealed containers can send, in the IP version of a subnet.
func (r *rules) sealedAddresses(subnet netip.Prefix) *nftables.Set {
	var elements []nftables.SetElement
	for _, name := range r.names() {
		l := r.leases[name]
		if !l.sealed {
			continue
		}

		elements = append(elements, nftables.SetElement{Key: addressOf(subnet, l.number).AsSlice()})
		if subnet.Addr().Is6() {
			elements = append(elements, nftables.SetElement{Key: linkLocal(macOf(addressOf(r.ipv4, l.number))).AsSlice()})
		}
	}

	if subnet.Addr().Is6() {
		return r.Set(r.inet, "sealed6", elements, nil, nftables.TypeIP6Addr)
	}
	return r.Set(r.inet, "sealed4", elements, nil, nftables.TypeIPAddr)
}
