package wgworker

import (
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"os"
	"time"

	"golang.org/x/net/ipv6"
	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/conn"
)

const (
	segmentsMax  = 64    // UDP_MAX_SEGMENTS
	payloadMax   = 65507 // largest UDP payload, which also limits a GSO send
	receiveBatch = 16
	socketBuffer = 8 << 20
)

// Listen opens the worker's UDP socket for both address families. Its buffers need CAP_NET_ADMIN.
func Listen(port int) (*os.File, error) {
	socket, err := net.ListenUDP("udp", &net.UDPAddr{Port: port})
	if err != nil {
		return nil, err
	}
	defer socket.Close()

	file, err := socket.File()
	if err != nil {
		return nil, err
	}

	for _, option := range [][3]int{
		{unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, socketBuffer},
		{unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, socketBuffer},
		{unix.SOL_UDP, unix.UDP_GRO, 1},
		{unix.SOL_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_DONT}, // routers may fragment, as with kernel WireGuard
	} {
		_ = unix.SetsockoptInt(int(file.Fd()), option[0], option[1], option[2]) // these options are only optimizations
	}

	return file, nil
}

// bind is a conn.Bind on an inherited socket, with batching, GSO and GRO. wireguard-go's own opens its sockets itself
// and corrupts destination addresses when IPv4 and IPv6 endpoints are mixed.
type bind struct {
	socket   *ipv6.PacketConn
	messages []ipv6.Message
	unread   []ipv6.Message // received but not yet returned
	offset   int            // read position in unread[0]
}

func newBind(socket net.PacketConn) *bind {
	b := &bind{socket: ipv6.NewPacketConn(socket), messages: make([]ipv6.Message, receiveBatch)}
	for i := range b.messages {
		b.messages[i] = ipv6.Message{Buffers: [][]byte{make([]byte, 1<<16)}, OOB: make([]byte, unix.CmsgSpace(4))}
	}
	return b
}

func (b *bind) Open(port uint16) ([]conn.ReceiveFunc, uint16, error) {
	return []conn.ReceiveFunc{b.receive}, port, b.socket.SetReadDeadline(time.Time{})
}

// Close only interrupts receive, because wireguard-go calls it before every Open.
func (b *bind) Close() error         { return b.socket.SetReadDeadline(time.Unix(1, 0)) }
func (b *bind) SetMark(uint32) error { return nil }
func (b *bind) BatchSize() int       { return conn.IdealBatchSize }

func (b *bind) ParseEndpoint(text string) (conn.Endpoint, error) {
	address, err := netip.ParseAddrPort(text)
	return &conn.StdNetEndpoint{AddrPort: address}, err
}

func (b *bind) receive(packets [][]byte, sizes []int, from []conn.Endpoint) (n int, err error) {
	if len(b.unread) == 0 {
		count, err := b.socket.ReadBatch(b.messages, 0)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			return 0, net.ErrClosed
		} else if err != nil {
			return 0, err
		}
		b.unread = b.messages[:count]
	}

	for ; len(b.unread) > 0; b.unread, b.offset = b.unread[1:], 0 {
		m := &b.unread[0]
		segment := m.N
		if m.NN >= unix.CmsgLen(4) { // UDP_GRO is the only control message enabled
			segment = int(binary.NativeEndian.Uint32(m.OOB[unix.CmsgLen(0):]))
		}

		source := m.Addr.(*net.UDPAddr).AddrPort()
		endpoint := &conn.StdNetEndpoint{AddrPort: netip.AddrPortFrom(source.Addr().Unmap(), source.Port())}
		for ; b.offset < m.N; b.offset += segment {
			if n == len(packets) {
				return n, nil
			}
			sizes[n], from[n] = copy(packets[n], m.Buffers[0][b.offset:min(b.offset+segment, m.N)]), endpoint
			n++
		}
	}

	return n, nil
}

func (b *bind) Send(packets [][]byte, endpoint conn.Endpoint) error {
	to := net.UDPAddrFromAddrPort(endpoint.(*conn.StdNetEndpoint).AddrPort)
	messages := group(packets, to, segmentsMax)
	for len(messages) > 0 {
		n, err := b.socket.WriteBatch(messages, 0)
		switch {
		case err == nil:
			messages = messages[n:]
		case len(messages[0].Buffers) > 1:
			// GSO fails if the segments need fragmenting or the interface has no checksum offload.
			messages = append(group(messages[0].Buffers, to, 1), messages[1:]...)
		default:
			return err
		}
	}

	return nil
}

// group packs runs of up to limit packets into GSO messages. Only the last packet of a run may be shorter.
func group(packets [][]byte, to net.Addr, limit int) (messages []ipv6.Message) {
	for len(packets) > 0 {
		size, n := len(packets[0]), 1
		for n < min(len(packets), limit, payloadMax/size) && len(packets[n-1]) == size && len(packets[n]) <= size {
			n++
		}

		m := ipv6.Message{Buffers: packets[:n], Addr: to}
		if n > 1 {
			order := binary.NativeEndian // for encoding a 64-bit struct cmsghdr
			m.OOB = order.AppendUint64(make([]byte, 0, unix.CmsgSpace(2)), uint64(unix.CmsgLen(2)))
			m.OOB = order.AppendUint32(order.AppendUint32(m.OOB, unix.SOL_UDP), unix.UDP_SEGMENT)
			m.OOB = order.AppendUint16(m.OOB, uint16(size))
		}

		messages, packets = append(messages, m), packets[n:]
	}

	return messages
}
