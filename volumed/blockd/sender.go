package blockd

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/ratelog"
	"colloid.net/internal/trust"
	"colloid.net/internal/trust/keytls"
	"colloid.net/ipc/blockpb"
	"colloid.net/volumed/blockd/replica"
)

// recordMax is the most data in one TLS record (RFC 8446, section 5.1).
const recordMax = 16 << 10

// sender keeps a connection to another blockd, and sends a queue of messages on it.
type sender struct {
	ownKey            ed25519.PrivateKey
	key               []byte
	address, fallback string
	expectsMore       atomic.Bool // the next write should wait for gatherTime

	ctx         context.Context
	cancel      context.CancelFunc // closes the connections in both directions
	wake        chan struct{}
	isConnected atomic.Bool
	isDetour    atomic.Bool  // the connection is to the fallback
	timedOut    atomic.Int64 // when TCP last gave up on a connection

	mutex    sync.Mutex
	queue    []byte   // from takeBuffer; nil while nothing waits
	deferred int      // the bytes of a deferrable message at the end of the queue, or 0
	incoming net.Conn // the peer's connection for the opposite direction
}

func (s *sender) init(d *Daemon, peer *blockpb.Peer) {
	s.ownKey = d.key
	s.key = peer.Key
	s.address = peer.Address
	s.fallback = peer.Fallback
	s.ctx, s.cancel = context.WithCancel(d.ctx)
	s.wake = make(chan struct{}, 1)
}

// enqueue adds a header and a message to the queue, unless that is full. The caller then signals wake.
func (s *sender) enqueue(header []byte, m *replica.Message) bool {
	s.mutex.Lock()
	defer s.mutex.Unlock()

	if len(s.queue) > queueMax {
		return false
	}

	if s.queue == nil {
		s.queue = takeBuffer()
	}

	// The follower would answer a needless message with a packet of its own.
	if m.Supersedes() {
		s.queue = s.queue[:len(s.queue)-s.deferred]
	}
	s.deferred = 0

	queue := append(s.queue, header...)
	start := len(queue)
	queue, err := m.Append(append(queue, 0, 0, 0, 0))
	if err != nil {
		ratelog.Warn("cannot encode a message for a peer", "error", err)
		return false
	}

	binary.LittleEndian.PutUint32(queue[start:], uint32(len(queue)-start-4))
	if m.Deferrable() {
		s.deferred = len(queue) - len(s.queue)
	}

	s.queue = queue
	return true
}

// flush sends the messages that are waiting, if any.
func (s *sender) flush() {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if len(s.queue) > 0 {
		signal(s.wake)
	}
}

// take empties the queue. The caller passes the result to releaseBuffer.
func (s *sender) take() []byte {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	queue := s.queue
	s.queue = nil
	s.deferred = 0
	return queue
}

// accept limits the peer to one incoming connection, and closes it when the sender is cancelled. The caller calls the
// result once it has finished reading.
func (s *sender) accept(socket net.Conn) (release func() bool) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if s.incoming != nil {
		s.incoming.Close()
	}

	s.incoming = socket
	return context.AfterFunc(s.ctx, func() { socket.Close() })
}

// run connects whenever wake is signalled, until the sender is cancelled.
func (s *sender) run(greeting func() hello) {
	for {
		select {
		case <-s.wake:
		case <-s.ctx.Done():
			return
		}

		conn, isDirect := s.dial()
		if conn == nil {
			releaseBuffer(s.take()) // Raft repeats the messages that matter
			time.Sleep(redialDelay)
			continue
		}

		if !isDirect {
			conn = s.transmit(conn, greeting, true)
		}
		if conn != nil {
			s.transmit(conn, greeting, false)
		}
	}
}

// dial connects to the peer's host, or through the cluster network if that is the first to succeed. A firewall that drops
// packets then costs an election only the head start. conn is nil if the peer is unreachable.
func (s *sender) dial() (conn *tls.Conn, isDirect bool) {
	ctx, cancel := context.WithCancel(s.ctx)
	defer cancel()

	type result struct {
		conn     *tls.Conn
		isDirect bool
	}

	directFailed := make(chan struct{})
	results := make(chan result, 2)
	go func() {
		conn := s.connect(ctx, s.address)
		if conn == nil {
			close(directFailed)
		}
		results <- result{conn, true}
	}()

	go func() {
		select {
		case <-directFailed:
		case <-time.After(fallbackDelay):
		case <-ctx.Done():
		}
		results <- result{s.connect(ctx, s.fallback), false}
	}()

	first := <-results
	if first.conn == nil {
		second := <-results
		return second.conn, second.isDirect
	}

	cancel()
	if second := <-results; second.conn != nil {
		second.conn.NetConn().Close() // without a hello, the peer never uses it
	}
	return first.conn, first.isDirect
}

// connect returns nil unless the peer itself answers at the address, which behind a NAT may be another host's.
func (s *sender) connect(ctx context.Context, text string) *tls.Conn {
	address, err := netip.ParseAddrPort(text)
	if err != nil {
		return nil
	}

	dialer := tls.Dialer{
		NetDialer: &net.Dialer{Timeout: dialTimeout, Control: limitRetransmission},
		Config:    keytls.Config(s.ownKey, s.hasKey, protocol),
	}

	dialer.Config.DynamicRecordSizingDisabled = true
	conn, err := dialer.DialContext(ctx, "tcp", address.String())
	if err != nil {
		// A peer has several addresses, of which one is enough. The volume's status shows a peer that has none.
		slog.Debug("cannot connect to a peer", "address", text, "error", err)
		return nil
	}

	return conn.(*tls.Conn)
}

func (s *sender) hasKey(key trust.Key) bool { return bytes.Equal(key[:], s.key) }

func limitRetransmission(_, _ string, raw syscall.RawConn) error {
	return raw.Control(func(fd uintptr) {
		// Without the option, a dead connection only takes longer to notice.
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(deadAfter.Milliseconds()))
	})
}

// seekDirect keeps trying the peer's own address. The cluster network is slower, and wins the race whenever a direct attempt
// has failed for a moment, as it does while the peer boots.
func (s *sender) seekDirect(ctx context.Context, found chan<- *tls.Conn) {
	for delay := directRetryMin; ; delay = min(2*delay, directRetryMax) {
		select {
		case <-time.After(delay):
		case <-ctx.Done():
			return
		}

		conn := s.connect(ctx, s.address)
		if conn == nil {
			continue
		}

		select {
		case found <- conn:
		case <-ctx.Done():
			conn.NetConn().Close()
		}
		return
	}
}

// greet sends the hello. A pulse then waits for the peer to accept it, because a refusal that is due to one volume must not
// swallow the heartbeats of the others.
func greet(conn *tls.Conn, greeting hello) error {
	if err := binary.Write(conn, binary.LittleEndian, &greeting); err != nil {
		return fmt.Errorf("send the greeting: %w", err)
	}
	if !greeting.IsPulse {
		return nil
	}

	_ = conn.SetReadDeadline(time.Now().Add(dialTimeout)) // the read reports a closed socket
	if _, err := io.ReadFull(conn, make([]byte, 1)); err != nil {
		return fmt.Errorf("wait for the answer to the greeting: %w", err)
	}
	return conn.SetReadDeadline(time.Time{})
}

// transmit sends the queue until the connection fails or is no longer valid. With isDetour set, it also ends once there is
// a direct connection, which it returns.
func (s *sender) transmit(conn *tls.Conn, greeting func() hello, isDetour bool) (direct *tls.Conn) {
	ctx, cancel := context.WithCancel(s.ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { conn.NetConn().Close() })

	greeted := greeting()
	if err := greet(conn, greeted); err != nil {
		slog.Debug("a peer has not accepted the connection", "address", conn.RemoteAddr(), "error", err)
		time.Sleep(redialDelay)
		return nil
	}

	s.isDetour.Store(isDetour)
	s.isConnected.Store(true)
	defer s.isConnected.Store(false)

	// The peer sends nothing, so the read returns when it restarts. That keeps the next message from being lost.
	closed := make(chan struct{})
	go func() {
		_, err := conn.Read(make([]byte, 1))
		s.noteFailure(err)
		close(closed)
	}()

	found := make(chan *tls.Conn)
	if isDetour {
		go s.seekDirect(ctx, found)
	}

	for greeted.IsPulse || greeting() == greeted {
		buffer := s.take()
		err := writeRecords(conn, buffer)
		releaseBuffer(buffer)
		if err != nil {
			s.noteFailure(err)
			return nil
		}

		select {
		case <-s.wake:
			if s.expectsMore.Swap(false) {
				time.Sleep(gatherTime)
			}
		case <-closed:
			return nil
		case direct = <-found:
			finish(conn, closed)
			return direct
		}
	}

	return nil
}

// writeRecords lets the TLS records of a long write share packets. Each would otherwise pass through both network stacks and
// wake the receiver by itself.
func writeRecords(conn *tls.Conn, p []byte) error {
	if len(p) > recordMax {
		setCork(conn, 1)
		defer setCork(conn, 0)
	}

	_, err := conn.Write(p)
	return err
}

// setCork ignores errors, which the next write meets too.
func setCork(conn *tls.Conn, value int) {
	raw, err := conn.NetConn().(syscall.Conn).SyscallConn()
	if err != nil {
		return
	}
	_ = raw.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_CORK, value) })
}

func (s *sender) noteFailure(err error) {
	if errors.Is(err, unix.ETIMEDOUT) {
		s.timedOut.Store(int64(now()))
	}
}

// delivers reports whether the sender has a connection, and no reason to doubt it. A path that drops only large packets
// accepts each new connection, and then stalls it.
func (s *sender) delivers() bool {
	return s.isConnected.Load() && now()-time.Duration(s.timedOut.Load()) > 2*deadAfter
}

// finish lets the peer read the messages in flight, which it would drop in favour of the next connection.
func finish(conn *tls.Conn, closed <-chan struct{}) {
	const timeout = 250 * time.Millisecond // a small part of a lease
	if conn.CloseWrite() != nil {
		return
	}

	select {
	case <-closed:
	case <-time.After(timeout):
	}
}
