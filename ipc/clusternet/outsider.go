package clusternet

import (
	"net/netip"
	"slices"
)

// A backend cannot always see the address of a public client. It then sees one of these, from the blocks for benchmarks
// (RFC 2544, RFC 5180), and never a private address that it might trust.
var (
	Outsider4 = netip.MustParseAddr("198.19.255.1")
	Outsider6 = netip.MustParseAddr("2001:2::1")
)

// OutsiderPriority is the SO_PRIORITY of the connections that runnerd and edged open for public clients. A packet mark
// would be replaced by PublishedMark. Of the priorities that need no privilege, this is one that no type of service maps to, and
// that the kernel's queues treat like the default.
const OutsiderPriority = 5

// Private lists the addresses that no public client has: loopback, link-local, RFC 1918, RFC 6598 and RFC 4193.
var Private = []netip.Prefix{
	netip.MustParsePrefix("10.0.0.0/8"),
	netip.MustParsePrefix("100.64.0.0/10"),
	netip.MustParsePrefix("127.0.0.0/8"),
	netip.MustParsePrefix("169.254.0.0/16"),
	netip.MustParsePrefix("172.16.0.0/12"),
	netip.MustParsePrefix("192.168.0.0/16"),
	netip.MustParsePrefix("::1/128"),
	netip.MustParsePrefix("fc00::/7"),
	netip.MustParsePrefix("fe80::/10"),
}

// IsPublic reports whether an address is outside Private.
func IsPublic(address netip.Addr) bool {
	address = address.Unmap().WithZone("")
	return !slices.ContainsFunc(Private, func(p netip.Prefix) bool { return p.Contains(address) })
}

// Values for the ipv6 argument of OutsiderVia.
const (
	ForIPv4 = false
	ForIPv6 = true
)

// OutsiderVia returns the source with which a cell sends a public client's packets through the tunnel. The backend's cell
// replaces it with Outsider4 or Outsider6. Of a subnet's two unassigned addresses, IPv4 takes the last for broadcasts, and
// IPv6 the first for anycast.
func OutsiderVia(subnet uint32, ipv6 bool) uint32 {
	if ipv6 {
		return subnet + 255
	}
	return subnet
}
