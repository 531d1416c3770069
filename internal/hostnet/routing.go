package hostnet

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"colloid.net/internal/hostnet/nft"
	"colloid.net/internal/hostnet/sysctl"
	"colloid.net/ipc/clusternet"
)

// A rule such as "from 192.0.2.1 lookup 100" misses the replies of a container, which are routed before they get that
// source address back. So the packets of a translated connection get a mark for the address that the client used, and
// each such rule gets a copy that matches the mark.
const (
	markShift = 24
	markMask  = 0x3f << markShift // avoids the bits of Tailscale, kube-proxy and wg-quick
	// ruleProtocol identifies Colloid's routing rules. It is not assigned in rtnetlink.h.
	ruleProtocol = 124
)

// sourceRouting is the host's source routing, and what Colloid adds to it.
type sourceRouting struct {
	classes         []class        // the first match counts
	interfaces      []string       // those with an address that a rule matches
	present, needed []netlink.Rule // Colloid's rules
}

// class is a range of addresses that the same rules match. Its mark is 0 if none does.
type class struct {
	prefix netip.Prefix
	mark   uint32
}

func toPrefix(n *net.IPNet) netip.Prefix {
	if n == nil {
		return netip.Prefix{}
	}
	address, _ := netip.AddrFromSlice(n.IP)
	bits, _ := n.Mask.Size()
	return netip.PrefixFrom(address.Unmap(), bits)
}

func (h *host) scanRouting() error {
	for _, f := range families {
		all, err := consistent(func() ([]netlink.Rule, error) { return netlink.RuleList(f.netlink) })
		if errors.Is(err, unix.EAFNOSUPPORT) || errors.Is(err, unix.EOPNOTSUPP) {
			continue // the kernel has no policy routing for this family
		} else if err != nil {
			return fmt.Errorf("list routing rules: %w", err)
		}

		var bySource []netlink.Rule
		for _, rule := range all {
			if rule.Family != f.netlink {
				continue
			}

			isForHost := rule.IifName == "" || rule.IifName == "lo"
			isPlain := !rule.Invert && rule.Mark == 0 && rule.Table > 0
			if rule.Protocol == ruleProtocol {
				h.routing.present = append(h.routing.present, rule)
			} else if isForHost && isPlain && toPrefix(rule.Src).Bits() > 0 {
				bySource = append(bySource, rule)
			}
		}

		if len(bySource) > 0 && len(h.own) > 0 {
			if err := h.planRouting(f, bySource); err != nil {
				return err
			}
		}
	}

	return nil
}

// planRouting adds the classes and rules for the host's rules of one family, which are in order of priority.
func (h *host) planRouting(f family, bySource []netlink.Rule) error {
	r := &h.routing
	for _, link := range h.own {
		// The host's other tables lack the routes to containers.
		cover, err := coverRoutes(link, f)
		if err != nil {
			return err
		}

		if cover.IsValid() {
			rule := netlink.NewRule()
			rule.Family, rule.Priority, rule.Protocol = f.netlink, max(bySource[0].Priority-1, 0), ruleProtocol
			rule.Dst = &net.IPNet{IP: cover.Addr().AsSlice(), Mask: net.CIDRMask(cover.Bits(), cover.Addr().BitLen())}
			rule.Table, rule.SuppressPrefixlen = unix.RT_TABLE_MAIN, 0 // not by its default route
			r.needed = append(r.needed, *rule)
		}
	}

	matched := classify(bySource)
	mask := uint32(markMask)
	for _, c := range matched {
		for _, rule := range bySource {
			if source := toPrefix(rule.Src); source.Bits() <= c.prefix.Bits() && source.Contains(c.prefix.Addr()) {
				rule.Src, rule.IifName = nil, ""
				rule.Mark, rule.Mask, rule.Protocol = c.mark, &mask, ruleProtocol
				r.needed = append(r.needed, rule)
			}
		}
	}

	return h.classifyAddresses(f, matched)
}

// classify returns a class for each source of the rules, longest prefix first.
func classify(rules []netlink.Rule) (classes []class) {
	var sources []netip.Prefix
	for _, rule := range rules {
		sources = append(sources, toPrefix(rule.Src).Masked())
	}

	slices.SortFunc(sources, func(a, b netip.Prefix) int { return cmp.Or(b.Bits()-a.Bits(), a.Compare(b)) })
	sources = slices.Compact(sources)
	for i, source := range sources[:min(len(sources), markMask>>markShift)] {
		classes = append(classes, class{source, uint32(i+1) << markShift})
	}

	return classes
}

// classifyAddresses adds the given classes, and further ones that treat a VIP like the host's address in its subnet.
func (h *host) classifyAddresses(f family, matched []class) error {
	addresses, err := consistent(func() ([]netlink.Addr, error) { return netlink.AddrList(nil, f.netlink) })
	if err != nil {
		return fmt.Errorf("list the host's addresses: %w", err)
	}

	var unmatched, subnets []class
	for _, link := range h.others {
		for _, entry := range addresses {
			own := toPrefix(entry.IPNet)
			if entry.LinkIndex != link.Attrs().Index || !own.Addr().IsGlobalUnicast() {
				continue
			}

			i := slices.IndexFunc(matched, func(c class) bool { return c.prefix.Contains(own.Addr()) })
			if i < 0 {
				unmatched = append(unmatched, class{prefix: netip.PrefixFrom(own.Addr(), own.Addr().BitLen())})
				continue
			}

			subnets = append(subnets, class{own.Masked(), matched[i].mark})
			h.routing.interfaces = append(h.routing.interfaces, link.Attrs().Name)
		}
	}

	h.routing.classes = slices.Concat(h.routing.classes, matched, unmatched, subnets)
	return nil
}

// coverRoutes returns the longest prefix that contains the routes through an interface. It is invalid if there are none.
func coverRoutes(link netlink.Link, f family) (cover netip.Prefix, err error) {
	routes, err := consistent(func() ([]netlink.Route, error) { return netlink.RouteList(link, f.netlink) })
	if err != nil {
		return cover, fmt.Errorf("list the routes of %s: %w", link.Attrs().Name, err)
	}

	for _, route := range routes {
		destination := toPrefix(route.Dst)
		// The address that stands for public clients is far from the cluster's range, and is never routed untranslated.
		address := destination.Addr()
		if !address.IsGlobalUnicast() || address == clusternet.Outsider4 || address == clusternet.Outsider6 {
			continue
		}

		cover = cmp.Or(cover, destination)
		for cover.Bits() > destination.Bits() || !cover.Contains(destination.Addr()) {
			cover, _ = cover.Addr().Prefix(cover.Bits() - 1)
		}
	}

	return cover, nil
}

// setMark replaces Colloid's bits of the packet's mark.
func setMark(mark uint32) nft.Expr {
	return slices.Concat(nft.Meta(expr.MetaKeyMARK), nft.Expr{
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 4, Mask: nft.Uint32(^uint32(markMask)), Xor: nft.Uint32(mark)},
	}, nft.SetMark)
}

// markConnections adds the chains that mark translated connections. Requests are marked too, for the reverse path filter.
func (r sourceRouting) markConnections(b *nft.Batch, table *nftables.Table) {
	if len(r.classes) == 0 {
		return
	}

	const afterDNAT = -80
	arriving := b.Chain(table, "mark_arriving", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, afterDNAT)
	sent := b.Chain(table, "mark_sent", nftables.ChainTypeRoute, nftables.ChainHookOutput, afterDNAT)
	isReply := slices.Concat(nft.Expr{&expr.Ct{Key: expr.CtKeyDIRECTION, Register: 1}}, nft.Equal(1))

	for _, c := range r.classes {
		usedByClient := slices.Concat(nft.Translated, nft.Family(c.prefix.Addr().Is6()),
			nft.Expr{&expr.Ct{Key: expr.CtKeyDST, Register: 1}}, nft.Within(c.prefix))
		b.Rule(arriving, usedByClient, setMark(c.mark), nft.Accept)
		b.Rule(sent, isReply, usedByClient, setMark(c.mark), nft.Accept)
		// A gateway does not track the replies of a VIP that come back through the tunnel.
		b.Rule(arriving, nft.Input(clusternet.VIPDevice), nft.From(c.prefix), setMark(c.mark), nft.Accept)
	}

	// VXLAN would route its outer packet by the mark.
	leaving := b.Chain(table, "unmark", nftables.ChainTypeFilter, nftables.ChainHookPostrouting, 0)
	b.Rule(leaving, nft.Output(ownPrefix+"*"), setMark(0))
}

// syncRoutingRules makes Colloid's routing rules equal to the needed ones.
func (h *host) syncRoutingRules() error {
	r := &h.routing
	lacks := func(list []netlink.Rule, rule netlink.Rule) bool {
		return !slices.ContainsFunc(list, func(other netlink.Rule) bool {
			isSameMatch := other.Family == rule.Family && other.Mark == rule.Mark && toPrefix(other.Dst) == toPrefix(rule.Dst)
			return isSameMatch && other.Priority == rule.Priority && other.Table == rule.Table
		})
	}

	var failures []error

	// The other daemon may have made the same change meanwhile.
	for _, rule := range r.needed {
		if lacks(r.present, rule) {
			if err := netlink.RuleAdd(&rule); err != nil && !errors.Is(err, unix.EEXIST) {
				failures = append(failures, fmt.Errorf("add %v: %w", rule, err))
			}
		}
	}

	for _, rule := range r.present {
		if lacks(r.needed, rule) {
			if err := netlink.RuleDel(&rule); err != nil && !errors.Is(err, unix.ENOENT) {
				failures = append(failures, fmt.Errorf("delete %v: %w", rule, err))
			}
		}
	}

	for _, name := range names(h.others) {
		path := "ipv4/conf/" + name + "/src_valid_mark" // makes the reverse path filter see the mark
		switch value, isNeeded := sysctl.Get(path), slices.Contains(r.interfaces, name); {
		case isNeeded && value == off:
			failures = append(failures, sysctl.Set(path+"="+onByUs))
		case !isNeeded && value == onByUs:
			failures = append(failures, sysctl.Set(path+"="+off))
		}
	}

	return errors.Join(failures...)
}
