package dnat

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"
)

// connection is a TCP connection as its surviving end sees it.
type connection struct {
	survivor, peer netip.AddrPort
}

// tickle makes the survivor of a connection send a packet, although it has nothing to say. It needs CAP_NET_RAW.
//
// TCP accepts a reset only with the right sequence number, which conntrack does not reveal. But it answers any SYN
// with an acknowledgement that has this number (RFC 5961, section 4.2), and the host that receives it can reset the
// connection. A connection that still has both ends is unharmed.
func (c connection) tickle() error {
	family := unix.AF_INET6
	var survivor unix.Sockaddr = &unix.SockaddrInet6{Addr: c.survivor.Addr().As16()}
	if c.survivor.Addr().Is4() {
		family = unix.AF_INET
		survivor = &unix.SockaddrInet4{Addr: c.survivor.Addr().As4()}
	}

	// A socket of this protocol sends whole IP packets, and receives nothing.
	fd, err := unix.Socket(family, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, unix.IPPROTO_RAW)
	if err != nil {
		return fmt.Errorf("open a raw socket: %w", err)
	}
	defer unix.Close(fd)

	if err := unix.Sendto(fd, c.synAck(), 0, survivor); err != nil {
		return fmt.Errorf("send to %s: %w", c.survivor, err)
	}

	return nil
}

// synAck returns an IP packet from the peer to the survivor. A bare SYN would not do: conntrack would take it for a new
// connection, and the survivor's answer for a reply, which it does not translate.
func (c connection) synAck() []byte {
	const (
		size       = 20 // of a TCP header
		synAck     = 0x12
		hopLimit   = 64
		checksumAt = 16
	)
	addresses := slices.Concat(c.peer.Addr().AsSlice(), c.survivor.Addr().AsSlice())

	segment := make([]byte, size)
	binary.BigEndian.PutUint16(segment[0:], c.peer.Port())
	binary.BigEndian.PutUint16(segment[2:], c.survivor.Port())
	segment[12] = size / 4 << 4
	segment[13] = synAck

	// The pseudo-headers of both families have the same sum.
	pseudoHeader := slices.Concat(addresses, []byte{0, unix.IPPROTO_TCP, 0, size})
	binary.BigEndian.PutUint16(segment[checksumAt:], checksum(slices.Concat(pseudoHeader, segment)))

	header := []byte{0: 0x60, 5: size, 6: unix.IPPROTO_TCP, 7: hopLimit}
	if c.survivor.Addr().Is4() {
		header = []byte{0: 0x45, 8: hopLimit, 9: unix.IPPROTO_TCP, 11: 0} // the kernel adds the length and the checksum
	}

	return slices.Concat(header, addresses, segment)
}

// checksum returns the Internet checksum (RFC 1071) of data of even length.
func checksum(data []byte) uint16 {
	var sum uint32
	for word := range slices.Chunk(data, 2) {
		sum += uint32(binary.BigEndian.Uint16(word))
	}

	sum = sum>>16 + sum&0xffff
	return ^uint16(sum + sum>>16)
}
