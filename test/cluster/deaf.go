package cluster

import (
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// allAddresses matches every IPv4 and IPv6 source.
var allAddresses = []netip.Prefix{netip.MustParsePrefix("0.0.0.0/0"), netip.MustParsePrefix("::/0")}

// Deafen drops incoming packets from the given cells, or from all sources if none is given. It replaces any earlier
// setting, and returns ErrNoLink without namespaces.
func (c *Cell) Deafen(others ...*Cell) error {
	deaf := allAddresses
	if len(others) > 0 {
		deaf = nil
		for _, other := range others {
			deaf = append(deaf, netip.PrefixFrom(other.Address, other.Address.BitLen()))
		}
	}
	return c.cluster.network.deafen(c.number, deaf)
}

// Hear undoes Deafen.
func (c *Cell) Hear() error { return c.cluster.network.deafen(c.number, nil) }

// deafen replaces a cell's inbound drop rules.
func (n *namespaces) deafen(i int, deaf []netip.Prefix) error {
	ns, err := openNamespace(n.cellName(i))
	if err != nil {
		return err
	}
	defer ns.close()

	c, err := nftables.New(nftables.WithNetNSFd(int(ns.handle)))
	if err != nil {
		return err
	}

	// Do not flush the whole rule set, which also contains runnerd's table.
	table := &nftables.Table{Family: nftables.TableFamilyINet, Name: "deaf"}
	c.AddTable(table)
	c.DelTable(table)
	if len(deaf) > 0 {
		c.AddTable(table)
	}

	accept := nftables.ChainPolicyAccept
	chain := &nftables.Chain{Name: "in", Table: table, Type: nftables.ChainTypeFilter,
		Hooknum: nftables.ChainHookPrerouting, Priority: nftables.ChainPriorityRaw, Policy: &accept}
	if len(deaf) > 0 {
		c.AddChain(chain)
	}

	for _, from := range deaf {
		c.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: slices.Concat(iif(cellLink), source(from),
			[]expr.Any{&expr.Verdict{Kind: expr.VerdictDrop}})})
	}

	return c.Flush()
}

// source matches packets of a family that come from one address, or from any if the prefix is empty.
func source(from netip.Prefix) []expr.Any {
	family, offset, size := byte(unix.NFPROTO_IPV4), uint32(12), uint32(4)
	if from.Addr().Is6() {
		family, offset, size = unix.NFPROTO_IPV6, 8, 16
	}

	match := []expr.Any{
		&expr.Meta{Key: expr.MetaKeyNFPROTO, Register: 1},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{family}},
	}
	if from.Addr().Is6() { // keep neighbour discovery working, so that the cell can still send
		match = append(match, &expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1},
			&expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: []byte{unix.IPPROTO_ICMPV6}})
	}
	if from.Bits() == 0 {
		return match
	}

	return append(match,
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: offset, Len: size},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: from.Addr().AsSlice()})
}
