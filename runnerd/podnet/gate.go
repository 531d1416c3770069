package podnet

import (
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"colloid.net/internal/hostnet/nft"
)

// A port that is translated on arrival bypasses the input rules of the host's firewall, which is how Docker's ports come
// to be open despite "ufw deny". So the first packet of a connection from outside stays untranslated and passes the input
// hook like one for any service of the host. If no firewall drops it there, the gate sends a copy through the output
// hook, which translates it like a connection of the host itself. The remaining packets follow that conntrack entry.
const (
	afterFirewalls = 400
	gateMark       = 0xc0110001 // of a packet between the input and the output hook
)

var (
	linkLocal6 = netip.MustParsePrefix("fe80::/10")
	isAdmitted = nft.HasMark(gateMark)
	// admit passes a packet in the chain that gate returns.
	admit = slices.Concat(nft.Mark(gateMark), nft.Accept)
)

// gate returns the chain that sees the new connections from outside that the host's firewalls have accepted. Those that
// it does not admit reach the socket of the published port.
func (r *rules) gate() *nftables.Chain {
	c := r.Chain(r.inet, "gate", nftables.ChainTypeFilter, nftables.ChainHookInput, afterFirewalls)
	for _, skipped := range []nft.Expr{
		nft.Not(nft.New), nft.Input("lo"), nft.To(loopback),
		nft.Translated,                           // by a firewall's port forwarding, which the copy would lose
		nft.From(linkLocal6), nft.To(linkLocal6), // a container could not reply
	} {
		r.Rule(c, skipped, nft.Accept)
	}

	// The inet family cannot copy packets.
	for _, local := range []netip.Addr{netip.AddrFrom4([4]byte{127, 0, 0, 1}), netip.IPv6Loopback()} {
		family := nftables.TableFamilyIPv4
		if local.Is6() {
			family = nftables.TableFamilyIPv6
		}
		if local.Is6() && !r.hasIPv6 {
			continue
		}

		resend := r.Chain(r.Table(family, r.inet.Name), "resend", nftables.ChainTypeFilter, nftables.ChainHookInput, afterFirewalls+1)
		r.Rule(resend, isAdmitted, nft.Value(local.AsSlice()...), nft.Expr{&expr.Dup{RegAddr: 1}}, nft.Drop)
	}

	// The kernel exempts a copy from conntrack. Assigning it to the default zone undoes that.
	track := r.Chain(r.inet, "track_admitted", nftables.ChainTypeFilter, nftables.ChainHookOutput, -310)
	r.Rule(track, isAdmitted, nft.Mark(0),
		nft.Expr{&expr.Ct{Key: expr.CtKeyZONE, Register: 1, SourceRegister: true}})
	return c
}
