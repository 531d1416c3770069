package blockd

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"colloid.net/internal/fairshare"
	"colloid.net/internal/trust"
	"colloid.net/internal/trust/keytls"
	"colloid.net/ipc/blockpb"
	"colloid.net/volumed/blockd/replica"
)

// Each replica opens one TLS connection to each of its peers, and only sends on it: first a hello, then messages, each
// preceded by its length in 32 bits.
const (
	protocol      = "colloid-block/1"
	frameMax      = 8 << 20
	queueMax      = 8 << 20 // bytes that wait for one peer
	handshakesMax = 64
	dialTimeout   = 2 * time.Second
	redialDelay   = 100 * time.Millisecond
	// fallbackDelay is the head start of a peer's own address over the cluster network, as in RFC 8305.
	fallbackDelay = 250 * time.Millisecond
	// deadAfter is how long TCP may retransmit. Beyond it, a new connection finds a healed path sooner.
	deadAfter = 5 * time.Second
)

// hello names the two replicas that a connection joins.
type hello struct {
	Group    [80]byte // padded with zeros
	From, To uint64
}

// link is the connection to one peer.
type link struct {
	peer   *blockpb.Peer
	ctx    context.Context // cancelled when the replica is no longer a peer
	cancel context.CancelFunc
	wake   chan struct{}

	mutex    sync.Mutex
	queue    []byte
	incoming net.Conn
}

// setPeers opens and closes links. The caller holds the mutex.
func (v *volume) setPeers(peers []*blockpb.Peer) {
	v.peerAddresses.Store(new(addressesOf(peers)))

	for id, l := range v.links {
		if !slices.ContainsFunc(peers, func(p *blockpb.Peer) bool { return proto.Equal(p, l.peer) }) {
			l.cancel()
			delete(v.links, id)
		}
	}

	for _, peer := range peers {
		if v.links[peer.Replica] != nil {
			continue
		}
		l := &link{peer: peer, wake: make(chan struct{}, 1)}
		l.ctx, l.cancel = context.WithCancel(v.daemon.ctx)
		v.links[peer.Replica] = l
		go l.run(v)
	}
}

// send implements replica.Config.Send.
func (v *volume) send(m *replica.Message) bool {
	l := v.links[m.To]
	if l == nil {
		return false
	}

	l.mutex.Lock()
	defer l.mutex.Unlock()

	start := len(l.queue)
	if start > queueMax {
		return false
	}

	queue, err := m.Append(append(l.queue, 0, 0, 0, 0))
	if err != nil {
		return false
	}

	binary.LittleEndian.PutUint32(queue[start:], uint32(len(queue)-start-4))
	l.queue = queue
	if !m.Deferrable() {
		signal(l.wake)
	}

	return true
}

// take returns the queued bytes, and makes spare the new queue.
func (l *link) take(spare []byte) []byte {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	queue := l.queue
	l.queue = spare[:0]
	return queue
}

func (l *link) wait() bool {
	select {
	case <-l.wake:
		return true
	case <-l.ctx.Done():
		return false
	}
}

func (l *link) run(v *volume) {
	for l.wait() {
		greeting := hello{From: v.status.Load().GetReplica(), To: l.peer.Replica}
		copy(greeting.Group[:], v.group)
		conn, err := l.dial(v.daemon, &greeting)
		if err != nil {
			l.take(nil) // Raft repeats what matters
			time.Sleep(redialDelay)
			continue
		}

		l.transmit(conn, func() bool { return v.status.Load().GetReplica() == greeting.From })
	}
}

// dial connects to the peer's host, or through the cluster network if that is the first to succeed. A firewall that drops
// packets then costs an election only the head start.
func (l *link) dial(d *Daemon, greeting *hello) (*tls.Conn, error) {
	ctx, cancel := context.WithCancel(l.ctx)
	defer cancel()

	directFailed := make(chan struct{})
	results := make(chan *tls.Conn, 2)
	go func() {
		conn := l.connect(ctx, d, l.peer.Address)
		if conn == nil {
			close(directFailed)
		}
		results <- conn
	}()

	go func() {
		select {
		case <-directFailed:
		case <-time.After(fallbackDelay):
		case <-ctx.Done():
		}
		results <- l.connect(ctx, d, l.peer.Fallback)
	}()

	conn := <-results
	if conn == nil {
		conn = <-results
	} else {
		cancel()
		if other := <-results; other != nil {
			other.NetConn().Close() // without a hello, the peer never uses it
		}
	}

	if conn == nil {
		return nil, errors.New("the peer is unreachable")
	}
	if err := binary.Write(conn, binary.LittleEndian, greeting); err != nil {
		conn.Close()
		return nil, err
	}

	return conn, nil
}

// connect returns nil unless the peer itself answers at the address, which behind a NAT may be another host's.
func (l *link) connect(ctx context.Context, d *Daemon, text string) *tls.Conn {
	address, err := netip.ParseAddrPort(text)
	if err != nil {
		return nil
	}

	dialer := tls.Dialer{
		NetDialer: &net.Dialer{Timeout: dialTimeout, Control: limitRetransmission},
		Config:    keytls.Config(d.key, l.hasKey, protocol),
	}

	dialer.Config.DynamicRecordSizingDisabled = true
	conn, err := dialer.DialContext(ctx, "tcp", address.String())
	if err != nil {
		return nil
	}

	return conn.(*tls.Conn)
}

func (l *link) hasKey(key trust.Key) bool { return bytes.Equal(key[:], l.peer.Key) }

func limitRetransmission(_, _ string, raw syscall.RawConn) error {
	return raw.Control(func(fd uintptr) {
		// Without the option, a dead connection only takes longer to notice.
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(deadAfter.Milliseconds()))
	})
}

// transmit sends the queue until the connection fails or is no longer valid.
func (l *link) transmit(conn *tls.Conn, valid func() bool) {
	socket := conn.NetConn()
	defer socket.Close()
	defer context.AfterFunc(l.ctx, func() { socket.Close() })()

	// The peer sends nothing, so the read returns when it restarts. That keeps the next message from being lost.
	closed := make(chan struct{})
	go func() {
		_, _ = conn.Read(make([]byte, 1))
		close(closed)
	}()

	for buffer := []byte(nil); valid(); {
		buffer = l.take(buffer)
		if _, err := conn.Write(buffer); err != nil {
			return
		}
		if len(buffer) < cap(buffer)/4 && cap(buffer) > 1<<20 {
			buffer = nil // a burst has ended
		}

		select {
		case <-l.wake:
		case <-closed:
			return
		}
	}
}

// acceptPeers serves the TCP port. Handshakes from the addresses of peers have a pool of their own, so strangers cannot
// lock them out. A peer behind a NAT counts as a stranger, and is evicted only after those with more connections.
func (d *Daemon) acceptPeers(listener net.Listener) {
	config := keytls.Config(d.key, func(trust.Key) bool { return true }, protocol) // the hello selects the key
	var members, strangers fairshare.Pool

	accept(listener, func(socket net.Conn) {
		remote, _ := netip.ParseAddrPort(socket.RemoteAddr().String())
		pool := &strangers
		if slices.ContainsFunc(d.allVolumes(), func(v *volume) bool { return v.hasPeerAt(remote.Addr()) }) {
			pool = &members
		}

		unit, _ := pool.Acquire(fairshare.Client(remote.Addr()), handshakesMax, func() { socket.Close() })
		if unit == nil {
			socket.Close()
			return
		}

		go func() {
			defer socket.Close()

			conn := tls.Server(socket, config)
			v, l, greeting, err := d.authenticate(conn)
			unit.Release()
			if err == nil {
				defer context.AfterFunc(l.ctx, func() { socket.Close() })()
				l.replaceIncoming(socket)
				v.receive(bufio.NewReaderSize(conn, 16<<10), greeting)
			}
		}()
	})
}

// hasPeerAt reports whether another replica of the volume has an address.
func (v *volume) hasPeerAt(address netip.Addr) bool {
	addresses := v.peerAddresses.Load()
	return addresses != nil && slices.Contains(*addresses, address)
}

func addressesOf(peers []*blockpb.Peer) (list []netip.Addr) {
	for _, peer := range peers {
		for _, text := range []string{peer.Address, peer.Fallback} {
			if address, err := netip.ParseAddrPort(text); err == nil {
				list = append(list, address.Addr())
			}
		}
	}

	return list
}

func (d *Daemon) authenticate(conn *tls.Conn) (v *volume, l *link, greeting hello, err error) {
	_ = conn.SetDeadline(time.Now().Add(deadAfter)) // the read reports a closed socket
	if err := binary.Read(conn, binary.LittleEndian, &greeting); err != nil {
		return nil, nil, greeting, err
	}

	v = d.volume(string(bytes.TrimRight(greeting.Group[:], "\x00")))
	if v != nil {
		v.mutex.Lock()
		l = v.links[greeting.From]
		v.mutex.Unlock()
	}

	if l == nil || !l.hasKey(keytls.Peer(conn.ConnectionState())) {
		return nil, nil, greeting, errors.New("not a replica of this volume")
	}

	return v, l, greeting, conn.SetDeadline(time.Time{})
}

// replaceIncoming limits a peer to one connection.
func (l *link) replaceIncoming(socket net.Conn) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if l.incoming != nil {
		l.incoming.Close()
	}
	l.incoming = socket
}

func (v *volume) receive(stream io.Reader, greeting hello) {
	var buffer []byte
	for {
		m, err := readMessage(stream, &buffer)
		if err != nil {
			return
		}

		m.From = greeting.From
		m.To = greeting.To
		v.handle(func() { v.space.Receive(m) })
	}
}

func readMessage(stream io.Reader, buffer *[]byte) (*replica.Message, error) {
	var prefix [4]byte
	if _, err := io.ReadFull(stream, prefix[:]); err != nil {
		return nil, err
	}

	length := int(binary.LittleEndian.Uint32(prefix[:]))
	if length > frameMax {
		return nil, errors.New("the message is too large")
	}

	*buffer = slices.Grow((*buffer)[:0], length)[:length]
	if _, err := io.ReadFull(stream, *buffer); err != nil {
		return nil, err
	}

	return replica.DecodeMessage(*buffer)
}
