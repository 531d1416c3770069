package podnet

import (
	"encoding/binary"
	"hash/fnv"
	"net/netip"
)

// Bounds.
const (
	LeasesMax   = 1022 // containers of one host
	PortsMax    = 16   // published ports of one container
	deriveTries = 64   // ranges that are tried when the first one is in use
)

// DefaultBridge is the default bridge name.
const DefaultBridge = "colloid0"

// rangeIPv4 contains the default /24 of each cell. Cells may share one, because it is not visible outside the host.
var rangeIPv4 = netip.MustParsePrefix("10.64.0.0/10")

// derived returns a cell's default ranges, deterministically. Each try yields an alternative.
func derived(cell uint64, try int) (ipv4, ipv6 netip.Prefix) {
	hash := fnv.New64a()
	hash.Write(binary.BigEndian.AppendUint64([]byte("colloid pods"), cell+uint64(try)))
	// The multiplication mixes FNV's weak low bits.
	sum := hash.Sum64() * 0x9e3779b97f4a7c15
	base := binary.BigEndian.Uint32(rangeIPv4.Addr().AsSlice())
	var four [4]byte
	binary.BigEndian.PutUint32(four[:], base|uint32(sum>>50)<<8)
	var six [16]byte
	binary.BigEndian.PutUint64(six[:], sum)
	six[0] = 0xfd // unique local address (RFC 4193)
	return netip.PrefixFrom(netip.AddrFrom4(four), 24), netip.PrefixFrom(netip.AddrFrom16(six), 64)
}

// capacity returns the usable addresses in p, excluding the first, the bridge's and the last.
func capacity(p netip.Prefix) int {
	bits := p.Addr().BitLen() - p.Bits()
	if bits >= 10 {
		return LeasesMax
	}
	return 1<<bits - 3
}

// addressOf returns the numbered address in p. Number 1 is the bridge.
func addressOf(p netip.Prefix, number int) netip.Addr {
	raw := p.Addr().AsSlice()
	tail := raw[len(raw)-4:]
	binary.BigEndian.PutUint32(tail, binary.BigEndian.Uint32(tail)+uint32(number))
	a, _ := netip.AddrFromSlice(raw)
	return a
}
