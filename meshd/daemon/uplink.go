package daemon

import (
	"encoding/binary"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// uplinkInterval is the time between two checks of the uplink, and uplinkMemory how long a result is valid.
const (
	uplinkInterval = time.Second
	uplinkMemory   = 5 * time.Second
)

// uplink tells a cell that has lost its peers whether it is the one that was unplugged. It checks only on demand.
type uplink struct {
	checking atomic.Bool
	workedAt atomic.Pointer[time.Time]
}

// works reports whether a recent check succeeded, and starts the next one. It does not block.
func (u *uplink) works() bool {
	if u.checking.CompareAndSwap(false, true) {
		go func() {
			defer u.checking.Store(false)
			if checkUplink() {
				u.workedAt.Store(new(time.Now()))
			}
			time.Sleep(uplinkInterval)
		}()
	}

	worked := u.workedAt.Load()
	return worked != nil && time.Since(*worked) < uplinkMemory
}

// checkUplink reports whether a default gateway answers ARP or neighbor discovery. A network without a gateway has
// only the carrier to go by.
func checkUplink() bool {
	gateways, err := defaultGateways()
	if err != nil {
		return false
	}
	if len(gateways) == 0 {
		return hasCarrier()
	}

	for _, gateway := range gateways {
		// The kernel verifies a neighbor only while there is traffic for it. Port 9 discards the datagram.
		address := net.UDPAddrFromAddrPort(netip.AddrPortFrom(gateway, 9))
		if conn, err := net.DialUDP("udp", nil, address); err == nil {
			_, _ = conn.Write(nil) // the neighbor table has the result
			conn.Close()
		}
	}

	neighbors, err := answeringNeighbors()
	return err == nil && slices.ContainsFunc(gateways, func(gateway netip.Addr) bool {
		return slices.Contains(neighbors, gateway.WithZone(""))
	})
}

// netlinkDump calls visit for each entry of a kernel table, with its fixed header of the given size and its attributes.
func netlinkDump(request, size int, visit func(header []byte, attributes map[uint16][]byte)) error {
	dump, err := syscall.NetlinkRIB(request, unix.AF_UNSPEC)
	if err != nil {
		return err
	}

	messages, err := syscall.ParseNetlinkMessage(dump)
	for _, m := range messages {
		if m.Header.Type < unix.NLMSG_MIN_TYPE || len(m.Data) < size {
			continue
		}

		attributes := map[uint16][]byte{}
		for rest := m.Data[size:]; len(rest) >= unix.SizeofRtAttr; {
			length := int(binary.NativeEndian.Uint16(rest))
			if length < unix.SizeofRtAttr || length > len(rest) {
				break
			}
			attributes[binary.NativeEndian.Uint16(rest[2:])] = rest[unix.SizeofRtAttr:length]
			rest = rest[min(len(rest), (length+3)&^3):]
		}

		visit(m.Data[:size], attributes)
	}

	return err
}

// defaultGateways returns the next hops of the default routes. An IPv6 address has its interface as the zone.
func defaultGateways() (gateways []netip.Addr, err error) {
	err = netlinkDump(unix.RTM_GETROUTE, unix.SizeofRtMsg, func(header []byte, attributes map[uint16][]byte) {
		prefixLength := header[1]
		gateway, ok := netip.AddrFromSlice(attributes[unix.RTA_GATEWAY])
		if index := attributes[unix.RTA_OIF]; ok && prefixLength == 0 && len(index) == 4 {
			gateways = append(gateways, gateway.WithZone(strconv.Itoa(int(binary.NativeEndian.Uint32(index)))))
		}
	})
	return gateways, err
}

// answeringNeighbors returns the neighbors that the kernel has not found to be unreachable.
func answeringNeighbors() (neighbors []netip.Addr, err error) {
	err = netlinkDump(unix.RTM_GETNEIGH, unix.SizeofNdMsg, func(header []byte, attributes map[uint16][]byte) {
		state := binary.NativeEndian.Uint16(header[8:])
		if address, ok := netip.AddrFromSlice(attributes[unix.NDA_DST]); ok && state&(unix.NUD_FAILED|unix.NUD_INCOMPLETE) == 0 {
			neighbors = append(neighbors, address)
		}
	})
	return neighbors, err
}

// hasCarrier reports whether the host has a link to another machine. Only an interface with a device or a link partner
// counts: bridges and tunnels stay up when the cable is pulled, and so do their ports.
func hasCarrier() (found bool) {
	_ = netlinkDump(unix.RTM_GETLINK, unix.SizeofIfInfomsg, func(header []byte, attributes map[uint16][]byte) {
		flags := binary.NativeEndian.Uint32(header[8:])
		isPhysical := attributes[unix.IFLA_LINKINFO] == nil
		leadsOutOfContainer := attributes[unix.IFLA_LINK_NETNSID] != nil && attributes[unix.IFLA_MASTER] == nil
		connected := flags&unix.IFF_LOWER_UP != 0 && flags&unix.IFF_LOOPBACK == 0
		if connected && (isPhysical || leadsOutOfContainer) {
			found = true
		}
	})

	return found
}
