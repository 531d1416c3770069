package neighbor

import (
	"cmp"
	"encoding/binary"
	"net"
	"net/netip"
	"slices"
)

// MAC is an Ethernet address.
type MAC [6]byte

func (m MAC) String() string { return net.HardwareAddr(m[:]).String() }

// Message is an ARP packet (RFC 826), or a neighbor solicitation or advertisement (RFC 4861).
type Message struct {
	From, To MAC // a zero To selects the broadcast or multicast address
	// Reply means that From has the address Sender. Otherwise the message asks who has Target.
	Reply bool
	// Sender is unspecified in a probe for duplicates, and Target in the reply to one. They are equal in an announcement.
	Sender, Target netip.Addr
}

const (
	ethernetSize  = 14
	ipv6Size      = 40
	arpPrefix     = "\x08\x06\x00\x01\x08\x00\x06\x04\x00" // from the EtherType to the operation's first byte
	icmpv6        = 58
	hopLimit      = 255 // proves that no router forwarded the packet
	solicitation  = 135
	advertisement = 136
)

func parseFrame(frame []byte) (m Message, ok bool) {
	if len(frame) < ethernetSize+28 {
		return m, false
	}

	p := frame[ethernetSize:]
	if string(frame[12:21]) == arpPrefix {
		m = Message{From: MAC(p[8:]), Reply: p[7] == 2}
		m.Sender, m.Target = netip.AddrFrom4([4]byte(p[14:])), netip.AddrFrom4([4]byte(p[24:]))
		return m, p[7] == 1 || p[7] == 2
	}

	end := ipv6Size + int(binary.BigEndian.Uint16(p[4:]))
	isICMPv6 := string(frame[12:14]) == "\x86\xdd" && p[6] == icmpv6
	validLength := end >= ipv6Size+24 && end <= len(p) && end%8 == 0
	if !isICMPv6 || !validLength {
		return m, false
	}

	// RFC 4861 section 7.1 requires these checks.
	if code := p[ipv6Size+1]; p[7] != hopLimit || code != 0 || checksum(p[:end]) != 0 {
		return m, false
	}

	address := func(offset int) netip.Addr { return netip.AddrFrom16([16]byte(p[offset:])) }
	if p[ipv6Size] == advertisement {
		return Message{From: MAC(frame[6:]), Reply: true, Sender: address(48), Target: address(24)}, true
	}

	return Message{From: MAC(frame[6:]), Sender: address(8), Target: address(48)}, p[ipv6Size] == solicitation
}

// checksum returns the ICMPv6 checksum of an IPv6 packet of even length.
func checksum(packet []byte) uint16 {
	sum := uint32(icmpv6 + len(packet) - ipv6Size)
	for i := 8; i < len(packet); i += 2 {
		sum += uint32(binary.BigEndian.Uint16(packet[i:]))
	}
	sum = sum>>16 + sum&0xffff
	return ^uint16(sum + sum>>16)
}

func solicitedNode(a netip.Addr) netip.Addr {
	raw := a.As16()
	return netip.AddrFrom16([16]byte{0xff, 2, 11: 1, 0xff, raw[13], raw[14], raw[15]})
}

func (m Message) frame() []byte {
	if m.Target.Is6() {
		return m.ndpFrame()
	}

	to, operation := cmp.Or(m.To, MAC{0xff, 0xff, 0xff, 0xff, 0xff, 0xff}), byte(1)
	if m.Reply {
		operation, m.To = 2, cmp.Or(m.To, m.From) // Linux recognizes a gratuitous reply by its equal MACs
	}

	return slices.Concat(to[:], m.From[:], []byte(arpPrefix), []byte{operation},
		m.From[:], m.Sender.AsSlice(), m.To[:], m.Target.AsSlice())
}

func (m Message) ndpFrame() []byte {
	const solicited, override, sourceOption, targetOption = 0x40, 0x20, 1, 2
	to, body := solicitedNode(m.Target), append([]byte{solicitation, 7: 0}, m.Target.AsSlice()...)
	if m.Reply {
		flags := byte(solicited | override)
		to = m.Target
		if to.IsUnspecified() || to == m.Sender {
			to, flags = netip.IPv6LinkLocalAllNodes(), override
		}
		body = slices.Concat([]byte{advertisement, 4: flags, 7: 0}, m.Sender.AsSlice(), []byte{targetOption, 1}, m.From[:])
	} else if !m.Sender.IsUnspecified() {
		body = slices.Concat(body, []byte{sourceOption, 1}, m.From[:])
	}

	if raw := to.As16(); to.IsMulticast() {
		m.To = MAC{0x33, 0x33, raw[12], raw[13], raw[14], raw[15]}
	}

	packet := slices.Concat([]byte{0x60, 5: byte(len(body)), icmpv6, hopLimit}, m.Sender.AsSlice(), to.AsSlice(), body)
	binary.BigEndian.PutUint16(packet[ipv6Size+2:], checksum(packet))
	return slices.Concat(m.To[:], m.From[:], []byte{0x86, 0xdd}, packet)
}
