package registry

import (
	"net/netip"
)

// special lists the non-public ranges that package netip has no predicate for.
var special = []netip.Prefix{
	netip.MustParsePrefix("0.0.0.0/8"),
	netip.MustParsePrefix("100.64.0.0/10"), // carrier-grade NAT, and metadata services of some clouds
	netip.MustParsePrefix("192.0.0.0/24"),
	netip.MustParsePrefix("192.0.2.0/24"),
	netip.MustParsePrefix("192.88.99.0/24"),
	netip.MustParsePrefix("198.18.0.0/15"),
	netip.MustParsePrefix("198.51.100.0/24"),
	netip.MustParsePrefix("203.0.113.0/24"),
	netip.MustParsePrefix("240.0.0.0/4"),
	netip.MustParsePrefix("::/96"), // IPv4-compatible
	netip.MustParsePrefix("100::/64"),
	netip.MustParsePrefix("2001::/23"), // Teredo among others
	netip.MustParsePrefix("2001:db8::/32"),
	netip.MustParsePrefix("3fff::/20"),
	netip.MustParsePrefix("fec0::/10"),
}

// embedding lists IPv6 ranges that embed an IPv4 address, with its byte offset.
var embedding = []struct {
	prefix netip.Prefix
	offset int
}{
	{netip.MustParsePrefix("64:ff9b::/96"), 12},
	{netip.MustParsePrefix("64:ff9b:1::/48"), 12},
	{netip.MustParsePrefix("2002::/16"), 2},
}

// public reports whether address is known to be on the public internet.
func public(address netip.Addr) bool {
	address = address.Unmap().WithZone("")
	local := address.IsPrivate() || address.IsLoopback() || address.IsLinkLocalUnicast()
	if !address.IsValid() || !address.IsGlobalUnicast() || local {
		return false
	}

	for _, prefix := range special {
		if prefix.Contains(address) {
			return false
		}
	}

	for _, e := range embedding {
		if e.prefix.Contains(address) {
			bytes := address.As16()
			return public(netip.AddrFrom4([4]byte(bytes[e.offset : e.offset+4])))
		}
	}

	return true
}
