package nft

import (
	"encoding/binary"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// Expr is part of a rule. Registers are numbered as in the kernel: 1 to 4 hold 16 bytes each, and 8 to 23 are the same
// memory in units of 4 bytes. A concatenation occupies consecutive registers. Comparisons read register 1.
type Expr = []expr.Any

// Packet headers, for Load.
const (
	Link      = expr.PayloadBaseLLHeader
	Network   = expr.PayloadBaseNetworkHeader
	Transport = expr.PayloadBaseTransportHeader
)

// Verdicts.
var (
	Accept = Expr{&expr.Verdict{Kind: expr.VerdictAccept}}
	Drop   = Expr{&expr.Verdict{Kind: expr.VerdictDrop}}
	Reject = Expr{&expr.Reject{Type: unix.NFT_REJECT_ICMPX_UNREACH, Code: unix.NFT_REJECT_ICMPX_PORT_UNREACH}}
	// Reset rejects TCP packets only. Unlike Reject, it is not rate limited.
	Reset = slices.Concat(TCP, Expr{&expr.Reject{Type: unix.NFT_REJECT_TCP_RST}})
)

// Matches and loads.
var (
	IPv4 = slices.Concat(Meta(expr.MetaKeyNFPROTO), Equal(unix.NFPROTO_IPV4))
	IPv6 = slices.Concat(Meta(expr.MetaKeyNFPROTO), Equal(unix.NFPROTO_IPV6))
	TCP  = Protocol(unix.IPPROTO_TCP)
	UDP  = Protocol(unix.IPPROTO_UDP)

	New = conntrack(expr.CtKeySTATE, expr.CtStateBitNEW)
	// Opening is like New, but also matches packets that are exempt from conntrack.
	Opening     = conntrack(expr.CtKeySTATE, expr.CtStateBitNEW|expr.CtStateBitUNTRACKED)
	Invalid     = conntrack(expr.CtKeySTATE, expr.CtStateBitINVALID)
	Established = conntrack(expr.CtKeySTATE, expr.CtStateBitESTABLISHED|expr.CtStateBitRELATED)
	Translated  = conntrack(expr.CtKeySTATUS, 1<<5) // IPS_DST_NAT

	// ToHost matches packets to any address of the host.
	ToHost = slices.Concat(Expr{&expr.Fib{Register: 1, FlagDADDR: true, ResultADDRTYPE: true}},
		Equal(Uint32(unix.RTN_LOCAL)...))
	// Unroutable matches IPv6 packets for which the host has no route.
	Unroutable = slices.Concat(Expr{&expr.Fib{Register: 1, FlagDADDR: true, ResultADDRTYPE: true}},
		Equal(Uint32(unix.RTN_UNREACHABLE)...))
	// Service loads the protocol and destination port, in the form of ServiceKey.
	Service = slices.Concat(Meta(expr.MetaKeyL4PROTO), Load(Transport, 9, 2, 2))
)

// SetMark stores the loaded value as the packet's mark.
var SetMark = Expr{&expr.Meta{Key: expr.MetaKeyMARK, Register: 1, SourceRegister: true}}

// HasMark matches packets with a mark.
func HasMark(mark uint32) Expr { return slices.Concat(Meta(expr.MetaKeyMARK), Equal(Uint32(mark)...)) }

// Mark replaces the packet's mark.
func Mark(mark uint32) Expr { return slices.Concat(Value(Uint32(mark)...), SetMark) }

// Concat joins the parts of a set key or value, padding each to whole registers.
func Concat(parts ...[]byte) (key []byte) {
	for _, part := range parts {
		key = append(append(key, part...), make([]byte, -len(part)&3)...)
	}
	return key
}

// Port encodes a port in network byte order.
func Port(port uint16) []byte { return binary.BigEndian.AppendUint16(nil, port) }

// Uint32 encodes a number in host byte order.
func Uint32(n uint32) []byte { return binary.NativeEndian.AppendUint32(nil, n) }

// Name encodes an interface name.
func Name(name string) []byte { return append([]byte(name), make([]byte, unix.IFNAMSIZ-len(name))...) }

// ServiceKey encodes a TCP or UDP port as a key of type inet_proto . inet_service.
func ServiceKey(port uint16, udp bool) []byte {
	if udp {
		return Concat([]byte{unix.IPPROTO_UDP}, Port(port))
	}
	return Concat([]byte{unix.IPPROTO_TCP}, Port(port))
}

// Meta loads packet metadata.
func Meta(key expr.MetaKey) Expr { return Expr{&expr.Meta{Key: key, Register: 1}} }

// Load loads bytes of a header into a register.
func Load(base expr.PayloadBase, register, offset, length uint32) Expr {
	return Expr{&expr.Payload{DestRegister: register, Base: base, Offset: offset, Len: length}}
}

// Store writes the loaded value into a header and updates the checksum at offset checksum, unless that is 0.
func Store(base expr.PayloadBase, offset, length, checksum uint32) Expr {
	write := &expr.Payload{OperationType: expr.PayloadWrite, SourceRegister: 1, Base: base, Offset: offset, Len: length}
	if checksum != 0 {
		write.CsumType, write.CsumOffset = expr.CsumTypeInet, checksum
	}
	return Expr{write}
}

// Value loads a constant.
func Value(data ...byte) Expr { return Expr{&expr.Immediate{Register: 1, Data: data}} }

// Mask clears bits of the loaded value.
func Mask(mask ...byte) Expr {
	return Expr{&expr.Bitwise{
		SourceRegister: 1, DestRegister: 1, Len: uint32(len(mask)), Mask: mask, Xor: make([]byte, len(mask)),
	}}
}

// Equal matches if the loaded value is data.
func Equal(data ...byte) Expr { return Expr{&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: data}} }

// Within matches if the loaded address is in p.
func Within(p netip.Prefix) Expr {
	return slices.Concat(Mask(net.CIDRMask(p.Bits(), p.Addr().BitLen())...), Equal(p.Addr().AsSlice()...))
}

// In matches if the loaded value is in s. For a map, it loads the value found.
func In(s *nftables.Set) Expr {
	if s.IsMap {
		return Expr{&expr.Lookup{SourceRegister: 1, DestRegister: 1, IsDestRegSet: true, SetName: s.Name}}
	}
	return Expr{&expr.Lookup{SourceRegister: 1, SetName: s.Name}}
}

// Not inverts the final Equal or In of a match. Earlier conditions, such as the address family, still have to hold.
func Not(match Expr) Expr {
	match = slices.Clone(match)
	switch last := &match[len(match)-1]; e := (*last).(type) {
	case *expr.Cmp:
		*last = &expr.Cmp{Op: e.Op ^ expr.CmpOpNeq, Register: e.Register, Data: e.Data}
	case *expr.Lookup:
		*last = &expr.Lookup{SourceRegister: e.SourceRegister, SetName: e.SetName, Invert: !e.Invert}
	default:
		panic("nft: match does not end with a comparison")
	}

	return match
}

// Family matches packets of one address family.
func Family(ipv6 bool) Expr {
	if ipv6 {
		return IPv6
	}
	return IPv4
}

// Source matches packets of one family and loads their source address.
func Source(ipv6 bool) Expr {
	if ipv6 {
		return slices.Concat(IPv6, Load(Network, 1, 8, 16))
	}
	return slices.Concat(IPv4, Load(Network, 1, 12, 4))
}

// Destination matches packets of one family and loads their destination address.
func Destination(ipv6 bool) Expr {
	if ipv6 {
		return slices.Concat(IPv6, Load(Network, 1, 24, 16))
	}
	return slices.Concat(IPv4, Load(Network, 1, 16, 4))
}

// From matches packets whose source is in p.
func From(p netip.Prefix) Expr { return slices.Concat(Source(p.Addr().Is6()), Within(p)) }

// To matches packets whose destination is in p.
func To(p netip.Prefix) Expr { return slices.Concat(Destination(p.Addr().Is6()), Within(p)) }

// ToAddr matches packets whose destination is a.
func ToAddr(a netip.Addr) Expr { return slices.Concat(Destination(a.Is6()), Equal(a.AsSlice()...)) }

// ToPort matches the destination port. It must follow TCP or UDP.
func ToPort(port uint16) Expr { return slices.Concat(Load(Transport, 1, 2, 2), Equal(Port(port)...)) }

// Input matches packets that arrived on an interface. A final * in its name matches any ending.
func Input(name string) Expr { return slices.Concat(Meta(expr.MetaKeyIIFNAME), equalName(name)) }

// Output is like Input, for the interface through which packets leave.
func Output(name string) Expr { return slices.Concat(Meta(expr.MetaKeyOIFNAME), equalName(name)) }

func equalName(name string) Expr {
	if prefix, isPattern := strings.CutSuffix(name, "*"); isPattern {
		return Equal([]byte(prefix)...)
	}
	return Equal(Name(name)...)
}

// Protocol matches a transport protocol.
func Protocol(number byte) Expr { return slices.Concat(Meta(expr.MetaKeyL4PROTO), Equal(number)) }

// ICMP matches one message type of unix.IPPROTO_ICMP or unix.IPPROTO_ICMPV6.
func ICMP(protocol, kind byte) Expr {
	return slices.Concat(Protocol(protocol), Load(Transport, 1, 0, 1), Equal(kind))
}

// AfterAddress returns the register that follows an address in register 1.
func AfterAddress(ipv6 bool) uint32 {
	if ipv6 {
		return 2
	}
	return 9
}

// DNAT translates the destination to the loaded address and, unless portRegister is 0, to the port in that register.
func DNAT(ipv6 bool, portRegister uint32) Expr {
	family := uint32(unix.NFPROTO_IPV4)
	if ipv6 {
		family = unix.NFPROTO_IPV6
	}
	return Expr{&expr.NAT{
		Type: expr.NATTypeDestNAT, Family: family, RegAddrMin: 1, RegProtoMin: portRegister, Specified: portRegister != 0,
	}}
}

func conntrack(key expr.CtKey, bits uint32) Expr {
	return slices.Concat(Expr{&expr.Ct{Key: key, Register: 1}}, Mask(Uint32(bits)...), Not(Equal(0, 0, 0, 0)))
}

// SNAT translates the source of a connection to an address.
func SNAT(to netip.Addr) Expr {
	translate := &expr.NAT{Type: expr.NATTypeSourceNAT, Family: unix.NFPROTO_IPV4, RegAddrMin: 1}
	if to.Is6() {
		translate.Family = unix.NFPROTO_IPV6
	}

	return slices.Concat(Value(to.AsSlice()...), Expr{translate})
}

// HasPriority matches the packets of sockets with a value of SO_PRIORITY.
func HasPriority(priority uint32) Expr {
	return slices.Concat(Meta(expr.MetaKeyPRIORITY), Equal(binary.NativeEndian.AppendUint32(nil, priority)...))
}
