package reactor

import (
	"encoding/binary"
	"net/netip"

	"golang.org/x/sys/unix"
)

// Control messages carry a datagram's local address and the socket's drop count.
const (
	controlHeader = unix.SizeofCmsghdr
	packetInfo4   = 12 // interface index 4, local address 4, header address 4
	packetInfo6   = 20 // address 16, interface index 4
	// sendControlSize holds one packet info of either family and a segment size.
	sendControlSize = controlHeader + 24 + controlHeader + 8
	// receiveControlSize holds packet info, drop counter and segment size: 40, 24 and 24 bytes.
	receiveControlSize = 96
)

// The layout below is that of 64-bit kernels, the only ones supported.
const _ = uint(unix.SizeofCmsghdr-16) + uint(16-unix.SizeofCmsghdr)

// ancillary is the result of parseControl.
type ancillary struct {
	local    netip.Addr
	drops    uint32
	hasDrops bool
	segment  int // GRO segment size; 0 for a single datagram
}

func parseControl(control []byte) (found ancillary) {
	for len(control) >= controlHeader {
		size := binary.NativeEndian.Uint64(control)
		if size < controlHeader || size > uint64(len(control)) {
			return found
		}

		level := int32(binary.NativeEndian.Uint32(control[8:]))
		kind := int32(binary.NativeEndian.Uint32(control[12:]))
		data := control[controlHeader:size]
		switch {
		case level == unix.SOL_SOCKET && kind == unix.SO_RXQ_OVFL && len(data) >= 4:
			found.drops, found.hasDrops = binary.NativeEndian.Uint32(data), true
		case level == unix.IPPROTO_UDP && kind == unix.UDP_GRO && len(data) >= 4:
			found.segment = int(int32(binary.NativeEndian.Uint32(data)))
		case level == unix.IPPROTO_IP && kind == unix.IP_PKTINFO && len(data) >= packetInfo4:
			found.local = netip.AddrFrom4([4]byte(data[4:8]))
		case level == unix.IPPROTO_IPV6 && kind == unix.IPV6_PKTINFO && len(data) >= packetInfo6:
			found.local = netip.AddrFrom16([16]byte(data[:16])).Unmap()
		}

		control = control[min((size+7)&^7, uint64(len(control))):]
	}

	return found
}

// putControl writes packet info that sets the source address, and returns its size. It returns 0 if the address does
// not suit the socket family.
func putControl(dst []byte, family int, local netip.Addr) int {
	clear(dst[:sendControlSize])
	if family == unix.AF_INET6 {
		putControlHeader(dst, packetInfo6, unix.IPPROTO_IPV6, unix.IPV6_PKTINFO)
		raw := local.As16()
		copy(dst[controlHeader:], raw[:])
		return unix.CmsgSpace(packetInfo6)
	}

	if !local.Is4() && !local.Is4In6() {
		return 0
	}

	putControlHeader(dst, packetInfo4, unix.IPPROTO_IP, unix.IP_PKTINFO)
	raw := local.Unmap().As4()
	copy(dst[controlHeader+4:], raw[:])
	return unix.CmsgSpace(packetInfo4)
}

// putSegment writes a UDP_SEGMENT control message and returns its size.
func putSegment(dst []byte, size int) int {
	clear(dst[:controlHeader+8])
	putControlHeader(dst, 2, unix.IPPROTO_UDP, unix.UDP_SEGMENT)
	binary.NativeEndian.PutUint16(dst[controlHeader:], uint16(size))
	return controlHeader + 8
}

func putControlHeader(dst []byte, size, level, kind int) {
	binary.NativeEndian.PutUint64(dst, uint64(controlHeader+size))
	binary.NativeEndian.PutUint32(dst[8:], uint32(level))
	binary.NativeEndian.PutUint32(dst[12:], uint32(kind))
}
