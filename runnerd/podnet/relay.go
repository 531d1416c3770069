package podnet

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/fairshare"
	"colloid.net/ipc/clusternet"
)

// Limits of the relay. Its memory counts against no workload, so the buffers are small and of a fixed size.
const (
	relayDialTimeout  = 10 * time.Second
	relayStallTimeout = 5 * time.Minute // for a peer that reads nothing
	relayIdleTimeout  = 2 * time.Minute // for UDP; conntrack's default for a flow with replies
	clientBuffer      = 64 << 10        // each way; the kernel doubles it
	serverBuffer      = 16 << 10
	loopbackBuffer    = 64 << 10 // TCP stalls if a buffer cannot hold one segment, and those of loopback are this large
	// memoryPerConnection is the host memory for which one connection is allowed. It needs at most a sixth of that.
	memoryPerConnection = 2 << 20
)

// relayQuotas bounds the relayed connections of all containers. Spoofed datagrams cannot use up the quota of TCP.
type relayQuotas struct {
	size     int
	tcp, udp *fairshare.Pool // by container
}

func newRelayQuotas() relayQuotas {
	var info unix.Sysinfo_t
	_ = unix.Sysinfo(&info) // fails only for a bad pointer
	size := int(min(max(info.Totalram*uint64(info.Unit)/memoryPerConnection, 256), 16384))
	return relayQuotas{size: size, tcp: new(fairshare.Pool), udp: new(fairshare.Pool)}
}

// relay copies connections to a container's IPv4 address. It serves the clients whose packets the kernel cannot
// forward, because it does not translate between IP versions. The container sees a public one come from
// clusternet.Outsider4, and any other from the gateway address.
type relay struct {
	address  atomic.Pointer[netip.Addr] // the container's
	quotas   relayQuotas
	tcp, udp fairshare.Pool // by client
	onLimit  func(container netip.Addr, limit string)
	isToHost bool // address is the host's own; see Forwarder
}

// dial connects to a port of the container for a client. It returns nil if that fails or exceeds a limit. Otherwise the
// caller must call done, which closes the connection and calls onEnd. An eviction does the same.
func (r *relay) dial(network string, client netip.Addr, port uint16, onEnd func()) (conn net.Conn, done func()) {
	address := *r.address.Load()
	if client.Unmap() == address && !r.isToHost {
		return nil, nil // the relay of a cluster port would connect to itself for ever while the rules are missing
	}

	ctx, end := context.WithCancel(context.Background())
	if !r.acquire(ctx, network, client, end) {
		end()
		return nil, nil
	}

	dialer := net.Dialer{Timeout: relayDialTimeout}
	if clusternet.IsPublic(client) && !r.isToHost {
		dialer.Control = setOption(unix.SO_PRIORITY, clusternet.OutsiderPriority)
	}

	conn, err := dialer.DialContext(ctx, network, netip.AddrPortFrom(address, port).String())
	if err != nil {
		end()
		return nil, nil
	}

	context.AfterFunc(ctx, func() {
		conn.Close()
		onEnd()
	})
	return conn, end
}

// acquire counts a connection until ctx ends, and reports whether there is room. A container gets half of the host's.
func (r *relay) acquire(ctx context.Context, network string, client netip.Addr, evict func()) bool {
	container := *r.address.Load()
	take := func(pool *fairshare.Pool, holder netip.Addr, limit int, scope string) bool {
		unit, wasFull := pool.Acquire(fairshare.Client(holder), limit, evict)
		if wasFull {
			r.onLimit(container, fmt.Sprintf("%d relayed IPv6 connections%s", limit, scope))
		}

		context.AfterFunc(ctx, unit.Release)
		return unit != nil
	}

	own, host := &r.tcp, r.quotas.tcp
	if network == "udp" {
		own, host = &r.udp, r.quotas.udp
	}

	return take(own, client, r.quotas.size/2, "") && take(host, container, r.quotas.size, " on this host")
}

// listen opens a socket and relays its clients until it is closed. portOf returns the container's port for a TCP
// connection, or for the control message of a datagram.
func (r *relay) listen(config net.ListenConfig, network, address string, portOf func(*net.TCPConn, []byte) uint16) (io.Closer, error) {
	if strings.HasPrefix(network, "udp") {
		conn, err := config.ListenPacket(context.Background(), network, address)
		if err == nil {
			go r.serveDatagrams(conn.(*net.UDPConn), portOf)
		}
		return conn, err
	}

	config.SetMultipathTCP(false) // its sockets lack the option that portOf may read
	listener, err := config.Listen(context.Background(), network, address)
	if err == nil {
		go r.serveStreams(listener.(*net.TCPListener), portOf)
	}

	return listener, err
}

func (r *relay) serveStreams(listener *net.TCPListener, portOf func(*net.TCPConn, []byte) uint16) {
	for {
		client, err := listener.AcceptTCP()
		if errors.Is(err, net.ErrClosed) {
			return
		} else if err != nil {
			time.Sleep(100 * time.Millisecond) // out of descriptors
			continue
		}

		go func() {
			defer client.Close()

			from, _ := netip.ParseAddrPort(fmt.Sprint(client.RemoteAddr()))
			server, done := r.dial("tcp", from.Addr(), portOf(client, nil), func() { client.Close() })
			if server == nil {
				_ = client.SetLinger(0) // a reset is the closest thing to a refusal
				return
			}
			defer done()

			buffers := map[*net.TCPConn]int{client: clientBuffer, server.(*net.TCPConn): serverBuffer}
			if r.isToHost {
				buffers[server.(*net.TCPConn)] = loopbackBuffer
			}
			for conn, size := range buffers {
				_ = errors.Join(conn.SetReadBuffer(size), conn.SetWriteBuffer(size)) // a failure shows in the copy
			}

			var requests sync.WaitGroup
			requests.Go(func() { copyStream(server.(*net.TCPConn), client) })
			copyStream(client, server.(*net.TCPConn))
			requests.Wait()
		}()
	}
}

// copyStream passes on the data of one direction, and then its end or its failure.
func copyStream(to, from *net.TCPConn) {
	var err error
	for buffer := make([]byte, 8<<10); err == nil; {
		var n int
		n, err = from.Read(buffer)
		if err == nil {
			_ = to.SetWriteDeadline(time.Now().Add(relayStallTimeout))
			_, err = to.Write(buffer[:n])
		}
	}

	if err == io.EOF {
		_ = to.CloseWrite()
		return
	}

	for _, conn := range []*net.TCPConn{to, from} {
		_ = conn.SetLinger(0)
		conn.Close()
	}
}

func (r *relay) serveDatagrams(conn *net.UDPConn, portOf func(*net.TCPConn, []byte) uint16) {
	type flow struct {
		client netip.AddrPort
		port   uint16
	}

	var flows sync.Map // of *net.UDPConn
	toServer := func(data, control []byte, client netip.AddrPort) {
		key := flow{client, portOf(nil, control)}
		known, _ := flows.Load(key)
		server, isKnown := known.(*net.UDPConn)
		if !isKnown {
			dialed, done := r.dial("udp", client.Addr(), key.port, func() {})
			if dialed == nil {
				return
			}

			server = dialed.(*net.UDPConn)
			flows.Store(key, server)
			go func() {
				defer done()
				defer flows.Delete(key)
				toClient := func(data, _ []byte, _ netip.AddrPort) {
					_ = server.SetReadDeadline(time.Now().Add(relayIdleTimeout))
					_, _ = conn.WriteToUDPAddrPort(data, client)
				}
				for receive(server, toClient) == nil {
				}
			}()
		}

		_ = server.SetReadDeadline(time.Now().Add(relayIdleTimeout))
		_, _ = server.Write(data)
	}

	for !errors.Is(receive(conn, toServer), net.ErrClosed) {
	}

	for _, server := range flows.Range {
		server.(*net.UDPConn).Close()
	}
}

type datagramBuffer struct {
	data    [1 << 16]byte
	control [64]byte
}

var datagramBuffers = sync.Pool{New: func() any { return new(datagramBuffer) }}

// receive passes one datagram to handle. It holds no buffer while it waits, because there can be thousands of sockets.
func receive(conn *net.UDPConn, handle func(data, control []byte, from netip.AddrPort)) error {
	raw, err := conn.SyscallConn()
	if err != nil {
		return err
	}

	var peekErr error
	err = raw.Read(func(fd uintptr) bool {
		_, _, peekErr = unix.Recvfrom(int(fd), nil, unix.MSG_PEEK)
		return peekErr != unix.EAGAIN
	})
	if err := errors.Join(err, peekErr); err != nil {
		return err
	}

	buffer := datagramBuffers.Get().(*datagramBuffer)
	defer datagramBuffers.Put(buffer)

	size, controlSize, _, from, err := conn.ReadMsgUDPAddrPort(buffer.data[:], buffer.control[:])
	if err == nil {
		handle(buffer.data[:size], buffer.control[:controlSize], from)
	}

	return err
}
