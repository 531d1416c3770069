// Package dnat is the load balancer behind service addresses, published ports and VIPs. It builds the nftables
// expressions that translate each new connection to a random backend, and deletes the connections of backends that are
// gone. The caller decides which packets the expressions see.
package dnat

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"colloid.net/internal/hostnet/nft"
)

// Frontend is what clients connect to. It has an address, a port, or both. The part that it lacks matches any packet.
type Frontend struct {
	Address netip.Addr
	Port    uint16
	UDP     bool // of Port
}

// Table lists the backends of frontends, for one address family. A frontend without a port keeps the client's port,
// and ignores those of its backends.
type Table map[Frontend][]netip.AddrPort

// Builder adds the sets of one address family to an nftables table. The number of expressions that it returns does not
// grow with the number of frontends, and their order is fixed, so most changes touch set elements only.
type Builder struct {
	Batch *nft.Batch
	Table *nftables.Table
	IPv6  bool
}

// Match returns expressions of which one matches each packet to one of the frontends. name must be unique in the table
// and family. Frontends with an address of the other family are ignored.
func (b Builder) Match(name string, frontends []Frontend) (matches []nft.Expr) {
	for _, l := range layouts {
		if keys := b.keys(l, frontends); len(keys) > 0 {
			matches = append(matches, b.match(l, name, keys))
		}
	}
	return matches
}

// Balance returns statements for a NAT chain, of which one translates each packet to a frontend that has backends.
// name is as for Match.
func (b Builder) Balance(name string, table Table) (statements []nft.Expr) {
	// The modulus of a random number is a constant, so frontends with the same number of backends share a statement.
	byCount := map[int][]Frontend{}
	for f, backends := range table {
		if len(backends) > 0 {
			byCount[len(backends)] = append(byCount[len(backends)], f)
		}
	}

	for _, l := range layouts {
		var choose nft.Expr
		for _, count := range slices.Sorted(maps.Keys(byCount)) {
			keys := b.keys(l, byCount[count])
			if len(keys) == 0 {
				continue
			}
			if choose == nil {
				choose = b.backends(l, name, table)
			}

			load, _, next := b.load(l)
			random := nft.Expr{&expr.Numgen{Register: next, Modulus: uint32(count), Type: unix.NFT_NG_RANDOM}}
			statements = append(statements, slices.Concat(b.match(l, fmt.Sprintf("%s_with_%d", name, count), keys), load, random, choose))
		}
	}

	return statements
}

// layout is the parts that a frontend has, and so the type of its key in a set.
type layout struct {
	name                string
	hasAddress, hasPort bool
}

var layouts = []layout{{"sockets", true, true}, {"addresses", true, false}, {"ports", false, true}}

// key encodes a frontend. It returns nil if the frontend has another layout or family.
func (b Builder) key(l layout, f Frontend) []byte {
	if l.hasAddress != f.Address.IsValid() || l.hasPort != (f.Port != 0) {
		return nil
	}
	if l.hasAddress && f.Address.Is6() != b.IPv6 {
		return nil
	}

	key := f.Address.AsSlice()
	if l.hasPort {
		key = append(key, nft.ServiceKey(f.Port, f.UDP)...)
	}

	return key
}

func (b Builder) keys(l layout, frontends []Frontend) (elements []nftables.SetElement) {
	for _, f := range frontends {
		if key := b.key(l, f); key != nil {
			elements = append(elements, nftables.SetElement{Key: key})
		}
	}
	return elements
}

func (b Builder) addressType() nftables.SetDatatype {
	if b.IPv6 {
		return nftables.TypeIP6Addr
	}
	return nftables.TypeIPAddr
}

// load returns the expression that loads a packet's key, the key's types, and the register that follows it.
func (b Builder) load(l layout) (load nft.Expr, types []nftables.SetDatatype, next uint32) {
	load, next = nft.Family(b.IPv6), unix.NFT_REG32_00
	if l.hasAddress {
		load = nft.Destination(b.IPv6)
		types = append(types, b.addressType())
		next += b.addressType().Bytes / 4
	}

	if l.hasPort {
		load = slices.Concat(load, nft.Expr{&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: next}}, nft.Load(nft.Transport, next+1, 2, 2))
		types = append(types, nftables.TypeInetProto, nftables.TypeInetService)
		next += 2
	}

	return load, types, next
}

func (b Builder) setName(l layout, name string) string {
	if b.IPv6 {
		return name + "_" + l.name + "_v6"
	}
	return name + "_" + l.name + "_v4"
}

func (b Builder) match(l layout, name string, keys []nftables.SetElement) nft.Expr {
	load, types, _ := b.load(l)
	return slices.Concat(load, nft.In(b.Batch.Set(b.Table, b.setName(l, name), keys, nil, types...)))
}

// backends adds the map from a frontend and a number to a backend. It returns the lookup and the translation.
func (b Builder) backends(l layout, name string, table Table) nft.Expr {
	var elements []nftables.SetElement
	for f, backends := range table {
		key := b.key(l, f)
		if key == nil {
			continue
		}

		for number, backend := range backends {
			e := nftables.SetElement{Key: nft.Concat(key, nft.Uint32(uint32(number))), Val: backend.Addr().AsSlice()}
			if l.hasPort {
				e.Val = nft.Concat(e.Val, nft.Port(backend.Port()))
			}
			elements = append(elements, e)
		}
	}

	data, translate := b.addressType(), nft.DNAT(b.IPv6, 0)
	if l.hasPort {
		data = nftables.MustConcatSetType(data, nftables.TypeInetService)
		translate = nft.DNAT(b.IPv6, nft.AfterAddress(b.IPv6))
	}

	_, types, _ := b.load(l)
	set := b.Batch.Set(b.Table, b.setName(l, name+"_backends"), elements, &data, append(types, nftables.TypeMark)...)
	return slices.Concat(nft.In(set), translate)
}
