package clusternet

import (
	"net/netip"
	"slices"
)

// Containers tells the addresses of containers from those of a host's neighbours. A provider's private network may lie within
// the range, and its machines count like those of any other private network.
type Containers struct {
	Range
	Neighbours []netip.Prefix // the parts of the range that the host uses for something else
}

// Contains reports whether an address belongs to the cluster network.
func (c Containers) Contains(address netip.Addr) bool {
	isInRange := c.IPv4.Contains(address) || c.IPv6.Contains(address)
	return isInRange && !AnyContains(c.Neighbours, address)
}

// Admits reports whether a list of trusted prefixes covers a client. A container counts only for a prefix within the range:
// 10.0.0.0/8 means an office or a VPN to whoever writes it, and not the containers of every project.
func (c Containers) Admits(trusted []netip.Prefix, client netip.Addr) bool {
	containers := c.IPv6
	if client.Is4() {
		containers = c.IPv4
	}

	isContainer := c.Contains(client)
	return slices.ContainsFunc(trusted, func(p netip.Prefix) bool {
		return p.Contains(client) && (!isContainer || p.Bits() >= containers.Bits())
	})
}

// AnyContains reports whether one of the prefixes contains an address.
func AnyContains(prefixes []netip.Prefix, address netip.Addr) bool {
	return slices.ContainsFunc(prefixes, func(p netip.Prefix) bool { return p.Contains(address) })
}

// Without returns prefixes that cover the addresses of some IPv4 prefixes, except those of hole.
func Without(prefixes []netip.Prefix, hole netip.Prefix) (rest []netip.Prefix) {
	for _, p := range prefixes {
		if !p.Overlaps(hole) {
			rest = append(rest, p)
			continue
		}

		// At each length between the two, the half that lacks the hole remains.
		for bits := p.Bits() + 1; bits <= hole.Bits(); bits++ {
			otherHalf := Number(hole.Addr()) ^ 1<<(32-bits)
			rest = append(rest, netip.PrefixFrom(Addr(otherHalf), bits).Masked())
		}
	}
	return rest
}
