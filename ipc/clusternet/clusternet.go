// Package clusternet defines the address plan of the cluster network, which meshd, bpfd and runnerd must agree on.
//
// The IPv4 range is divided into /24 subnets, one per cell, except for its last 64th, which holds the service
// addresses. Each IPv4 address a.b.c.d has the IPv6 counterpart RANGE:bc::d, so one claim covers both families.
// IPv4 addresses are passed around as numbers, and a subnet as its first address.
package clusternet

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// Device is the name of the tunnel interface. It carries the cell's gateway addresses, which is how runnerd learns the
// subnet without trusting meshd.
const Device = "colloid-net"

// VIPDevice is the name of the VXLAN interface for the VIP paths tunnel and dsr.
const VIPDevice = "colloid-vip"

// EdgeName is the name that the resolver answers for every client, with the gateway addresses of the host's subnet.
const EdgeName = "edge.colloid.internal"

// BridgeMAC is the prefix of the hardware address of runnerd's container bridge.
const BridgeMAC = "\x02\xc1"

// PublishedMark is the packet mark with which runnerd hands the first packet of a connection to a published port to
// bpfd. It lasts from runnerd's NAT chain to the end of the same hook's NAT chains.
const PublishedMark = 0xc0110002

// OtherHostMark is the packet mark with which bpfd hands a container's connection to another host of the cluster to
// runnerd, which knows the ports that host policy allows. It lasts from one forward chain to the next.
const OtherHostMark = 0xc0110003

// insideOnly lists name prefixes of container and VM bridges.
var insideOnly = []string{"colloid", "docker", "br-", "virbr", "cni", "lxcbr", "lxdbr", "incusbr", "flannel", "podman"}

// IsContainerBridge reports whether the addresses of an interface are local to its host, and so often identical across
// hosts.
func IsContainerBridge(name string) bool {
	return slices.ContainsFunc(insideOnly, func(prefix string) bool { return strings.HasPrefix(name, prefix) })
}

// TranslatedAt returns the destination at which the kernel translates a published port that is bound to an address.
// Packets to ::1 cannot leave the host, so runnerd relays them to an IPv4 loopback address that stands for it.
func TranslatedAt(bound netip.Addr) netip.Addr {
	if bound == netip.IPv6Loopback() {
		return netip.AddrFrom4([4]byte{127, 6, 6, 1})
	}
	return bound
}

// Kinds of tunnel.
const (
	WireGuard = "wireguard"
	None      = "none"
)

// UDP ports.
const (
	MeshPort      = 12421 // meshd's default
	WireGuardPort = 12422 // local only; packets are rewritten to and from meshd's port
)

// ResolverPort is the TCP and UDP port of the containers' resolver on the bridge. Packets are rewritten to and from port 53,
// which so stays free for a name server of the host.
const ResolverPort = 12425

// Bounds of the MTU inside the tunnel.
const (
	MTUMin = 1280 // required by IPv6; on a smaller path the outer packets are fragmented
	MTUMax = 1420
)

// Range is the address space of a cluster.
type Range struct{ IPv4, IPv6 netip.Prefix }

// Default is the range of hosts whose policy names none.
var Default = Range{netip.MustParsePrefix("10.64.0.0/10"), netip.MustParsePrefix("fd63:6f6c:6c6f::/48")}

// NewRange validates an IPv4 prefix of length 8 to 18 and an IPv6 prefix of length 48.
func NewRange(ipv4, ipv6 string) (Range, error) {
	four, _ := netip.ParsePrefix(ipv4)
	six, _ := netip.ParsePrefix(ipv6)
	usable := func(p netip.Prefix) bool { return p == p.Masked() && p.Addr().IsGlobalUnicast() }
	validLength := 8 <= four.Bits() && four.Bits() <= 18
	if !usable(four) || !four.Addr().Is4() || !validLength {
		return Range{}, fmt.Errorf("invalid range %q, expected an IPv4 prefix from /8 to /18 such as %s", ipv4, Default.IPv4)
	}
	if !usable(six) || six.Bits() != 48 {
		return Range{}, fmt.Errorf("invalid range %q, expected an IPv6 /48 such as %s", ipv6, Default.IPv6)
	}

	return Range{four, six}, nil
}

// String returns the range as a policy file states it.
func (r Range) String() string { return r.IPv4.String() + " " + r.IPv6.String() }

// Addr converts a number to an IPv4 address.
func Addr(n uint32) netip.Addr {
	return netip.AddrFrom4([4]byte{byte(n >> 24), byte(n >> 16), byte(n >> 8), byte(n)})
}

// Number converts an IPv4 address to a number. It returns 0 for any other address.
func Number(a netip.Addr) uint32 {
	if !a.Is4() {
		return 0
	}
	raw := a.As4()
	return binary.BigEndian.Uint32(raw[:])
}

// SubnetOf returns the subnet that contains an address.
func SubnetOf(address uint32) uint32 { return address &^ 0xff }

// Gateway returns the host's own address in its subnet.
func Gateway(subnet uint32) uint32 { return subnet + 1 }

// Prefix returns a subnet in CIDR form.
func Prefix(subnet uint32) netip.Prefix { return netip.PrefixFrom(Addr(subnet), 24) }

// Addr6 returns the IPv6 counterpart of an address.
func (r Range) Addr6(n uint32) netip.Addr {
	raw := r.IPv6.Addr().As16()
	raw[6], raw[7], raw[15] = byte(n>>16), byte(n>>8), byte(n)
	return netip.AddrFrom16(raw)
}

// Prefix6 returns the IPv6 counterpart of a subnet or of the service block.
func (r Range) Prefix6(p netip.Prefix) netip.Prefix {
	return netip.PrefixFrom(r.Addr6(Number(p.Addr())), p.Bits()+40)
}

// Transit returns the address at which a cell receives WireGuard packets through a relay. Both are given by subnet.
func (r Range) Transit(relay, cell uint32) netip.Addr {
	raw := r.Addr6(relay).As16()
	raw[9] = 1
	binary.BigEndian.PutUint32(raw[12:], cell)
	return netip.AddrFrom16(raw)
}

// TransitPrefix contains all Transit addresses of a relay. It is part of the relay's IPv6 subnet.
func (r Range) TransitPrefix(relay uint32) netip.Prefix {
	return netip.PrefixFrom(r.Transit(relay, 0), 96)
}

// Subnets returns the number of cells that fit in the range.
func (r Range) Subnets() int { return 63 << (18 - r.IPv4.Bits()) }

// Services returns the block of service addresses.
func (r Range) Services() netip.Prefix {
	return netip.PrefixFrom(Addr(Number(r.IPv4.Addr())+uint32(r.Subnets())<<8), r.IPv4.Bits()+6)
}

// IsSubnet reports whether a cell may claim subnet.
func (r Range) IsSubnet(subnet uint32) bool {
	return subnet == SubnetOf(subnet) && r.IPv4.Contains(Addr(subnet)) && !r.Services().Contains(Addr(subnet))
}

// Guess returns a cell's try-th choice of subnet. Tries from 0 to Subnets()-1 cover the whole range.
func (r Range) Guess(cell uint64, try int) uint32 {
	index := (cell*0x9e3779b97f4a7c15>>32 + uint64(try)) % uint64(r.Subnets())
	return Number(r.IPv4.Addr()) + uint32(index)<<8
}
