package nat

import (
	"net/netip"
	"slices"

	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// scope is an IP family plus private or global. Scopes are classified separately, since a cell can be PUBLIC on its LAN
// and behind NAT for the internet.
type scope uint8

const (
	privateV4 scope = iota
	privateV6
	globalV4
	globalV6
	scopes
)

var scopeNames = [scopes]string{"private IPv4", "private IPv6", "global IPv4", "global IPv6"}

var shared = netip.MustParsePrefix("100.64.0.0/10") // carrier-grade NAT (RFC 6598)

// scopeOf returns the scope of a usable address.
func scopeOf(address netip.Addr) scope {
	address = address.Unmap()
	onLink := address.IsLoopback() || address.IsLinkLocalUnicast()
	carrierGrade := address.Is4() && shared.Contains(address)
	private := address.IsPrivate() || onLink || carrierGrade

	switch {
	case private && address.Is4():
		return privateV4
	case private:
		return privateV6
	case address.Is4():
		return globalV4
	}

	return globalV6
}

func (s scope) private() bool { return s < globalV4 }

// Private reports whether an address is not routed on the Internet.
func Private(address netip.Addr) bool { return scopeOf(address).private() }

// near reports whether two addresses are probably on one network: same /24 or /64.
func near(a, b netip.Addr) bool {
	a, b = a.Unmap(), b.Unmap()
	if a.Is4() != b.Is4() {
		return false
	}

	bits := 64
	if a.Is4() {
		bits = 24
	}

	prefix, err := a.Prefix(bits)
	return err == nil && prefix.Contains(b)
}

// Choose returns the best usable candidate of a peer, or zero. It prefers a local network address if both cells share a
// NAT or have no other address, then public addresses, then the rest in order.
func Choose(own, theirs []schema.Candidate, usable func(netip.AddrPort) bool) netip.AddrPort {
	best, bestRank := netip.AddrPort{}, 0
	for _, candidate := range theirs {
		if !usable(candidate.Address) {
			continue
		}
		if rank := rankOf(own, theirs, candidate); rank > bestRank {
			best, bestRank = candidate.Address, rank
		}
	}

	return best
}

func rankOf(own, theirs []schema.Candidate, candidate schema.Candidate) int {
	address := candidate.Address.Addr()
	switch {
	case !hasFamily(own, address):
		return 1
	case scopeOf(address).private() && sameNAT(own, theirs):
		return 6
	case scopeOf(address).private() && slices.ContainsFunc(own, func(c schema.Candidate) bool {
		return near(c.Address.Addr(), address)
	}) && !differentNATs(own, theirs):
		return 5
	case candidate.Reach == wire.ReachPublic && !scopeOf(address).private():
		return 4
	case !scopeOf(address).private():
		return 3
	}

	return 2
}

func hasFamily(own []schema.Candidate, address netip.Addr) bool {
	return len(own) == 0 || slices.ContainsFunc(own, func(c schema.Candidate) bool {
		return c.Address.Addr().Is4() == address.Is4()
	})
}

// globalOf returns the first global address of a list.
func globalOf(list []schema.Candidate) netip.Addr {
	for _, c := range list {
		if scopeOf(c.Address.Addr()) == globalV4 {
			return c.Address.Addr()
		}
	}
	return netip.Addr{}
}

// sameNAT reports whether both cells have the same external address.
func sameNAT(own, theirs []schema.Candidate) bool {
	mine := globalOf(own)
	return mine.IsValid() && mine == globalOf(theirs)
}

// differentNATs reports whether the cells have different external addresses, in which case matching private prefixes
// are a coincidence.
func differentNATs(own, theirs []schema.Candidate) bool {
	mine, other := globalOf(own), globalOf(theirs)
	return mine.IsValid() && other.IsValid() && mine != other
}
