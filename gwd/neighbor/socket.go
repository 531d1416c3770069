package neighbor

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// Socket sends and receives ARP and NDP on one interface. It needs CAP_NET_RAW.
type Socket struct {
	Index int
	MAC   MAC
	files [2]*os.File // for ARP and NDP
}

// filter accepts ARP and NDP, except frames for other hosts or VLANs.
var filter = func() []unix.SockFilter {
	const (
		load       = unix.BPF_LD | unix.BPF_ABS
		equal      = unix.BPF_JMP | unix.BPF_JEQ
		packetType = 0xfffff004 // SKF_AD_OFF + SKF_AD_PKTTYPE
	)

	return []unix.SockFilter{
		{Code: load, K: packetType}, {Code: equal, K: unix.PACKET_OTHERHOST, Jt: 8},
		{Code: load | unix.BPF_H, K: 12}, {Code: equal, K: unix.ETH_P_ARP, Jt: 5},
		{Code: load | unix.BPF_B, K: ethernetSize + 6}, {Code: equal, K: icmpv6, Jf: 4},
		{Code: load | unix.BPF_B, K: ethernetSize + ipv6Size},
		{Code: equal, K: solicitation, Jt: 1}, {Code: equal, K: advertisement, Jf: 1},
		{Code: unix.BPF_RET, K: frameMax}, {Code: unix.BPF_RET},
	}
}()

const frameMax = 1514

// Listen opens a socket and calls receive, on other goroutines, for each message from another machine.
func Listen(index int, mac MAC, receive func(*Socket, Message)) (*Socket, error) {
	s := &Socket{Index: index, MAC: mac}
	for i, etherType := range []uint16{unix.ETH_P_ARP, unix.ETH_P_IPV6} {
		fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
		if err == nil {
			s.files[i] = os.NewFile(uintptr(fd), "packet socket")
			program := &unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
			protocol := binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, etherType))
			err = unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, program)
			if err == nil {
				err = unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: protocol, Ifindex: index})
			}
		}

		if err != nil {
			s.Close()
			return nil, fmt.Errorf("open a packet socket: %w", err)
		}

		go s.read(s.files[i], receive)
	}

	return s, nil
}

func (s *Socket) read(file *os.File, receive func(*Socket, Message)) {
	buffer := make([]byte, frameMax)
	for {
		n, err := file.Read(buffer)
		if errors.Is(err, os.ErrClosed) {
			return
		} else if err != nil {
			time.Sleep(ProbeInterval) // the link is down
		} else if m, ok := parseFrame(buffer[:n]); ok && m.From != s.MAC {
			receive(s, m)
		}
	}
}

// Send sends a message from the interface's MAC. It drops the message rather than wait for a full queue.
func (s *Socket) Send(m Message) {
	file := s.files[0]
	m.From = s.MAC
	if m.Target.Is6() {
		file = s.files[1]
	}
	if raw, err := file.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { _, _ = unix.Write(int(fd), m.frame()) })
	}
}

// Join subscribes to the solicitations for an IPv6 address until the result is closed. Switches that snoop on MLD
// would not deliver them otherwise.
func (s *Socket) Join(address netip.Addr) (*os.File, error) {
	fd, err := unix.Socket(unix.AF_INET6, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err == nil {
		group := &unix.IPv6Mreq{Multiaddr: solicitedNode(address).As16(), Interface: uint32(s.Index)}
		err = unix.SetsockoptIPv6Mreq(fd, unix.IPPROTO_IPV6, unix.IPV6_JOIN_GROUP, group)
		if err == nil {
			return os.NewFile(uintptr(fd), "multicast membership"), nil
		}
		unix.Close(fd)
	}

	return nil, fmt.Errorf("join the solicited-node group: %w", err)
}

// Close closes the socket, which may be nil.
func (s *Socket) Close() {
	if s != nil {
		s.files[0].Close()
		s.files[1].Close()
	}
}
