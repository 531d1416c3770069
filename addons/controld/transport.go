package controld

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"colloid.net/internal/trust"
	"colloid.net/internal/trust/keytls"
)

// raftProtocol is the ALPN name that separates Raft from the API on the member's port. The dialer then sends the ID of
// its control plane, because a member keeps its key across a restore.
const raftProtocol = "colloid-raft/1"

var errNotMember = errors.New("not a member of the control plane")

// streamLayer implements raft.StreamLayer, and net.Addr for its own address.
type streamLayer struct {
	member   *Member
	plane    trust.Digest
	incoming chan net.Conn
	ctx      context.Context
	cancel   context.CancelFunc
}

func newStreamLayer(m *Member, plane trust.Digest) *streamLayer {
	ctx, cancel := context.WithCancel(context.Background())
	return &streamLayer{m, plane, make(chan net.Conn), ctx, cancel}
}

func (s *streamLayer) Addr() net.Addr  { return s }
func (s *streamLayer) Network() string { return raftProtocol }
func (s *streamLayer) String() string  { return trust.PublicKey(s.member.key).String() }
func (s *streamLayer) Close() error    { s.cancel(); return nil }

func (s *streamLayer) Accept() (net.Conn, error) {
	select {
	case connection := <-s.incoming:
		return connection, nil
	case <-s.ctx.Done():
		return nil, net.ErrClosed
	}
}

// raftServer returns a member's entry in the Raft configuration, whose address has the form KEY@HOST:PORT.
func raftServer(key trust.Key, address string) raft.Server {
	return raft.Server{ID: raft.ServerID(key.String()), Address: raft.ServerAddress(key.String() + "@" + address)}
}

// Dial prefers the roster's address, so that a member can move without a quorum. The address in the Raft configuration
// reaches a voter that has left the roster, whose vote may be needed until its removal is committed.
func (s *streamLayer) Dial(address raft.ServerAddress, _ time.Duration) (net.Conn, error) {
	id, last, _ := strings.Cut(string(address), "@")
	to, found := s.member.lookUp(id)
	if !found {
		to.Address = last
		if to.Key.UnmarshalText([]byte(id)) != nil {
			return nil, errNotMember
		}
	}

	connection, err := s.member.dial(s.ctx, s.member.key, to, raftProtocol)
	if err != nil {
		return nil, err
	}

	peer := s.track(connection, to.Key)
	if _, err := peer.Write(s.plane[:]); err != nil {
		peer.Close()
		return nil, err
	}

	return peer, nil
}

// peerConn is a Raft connection. It closes with its stream layer, and fails once the peer has been removed.
type peerConn struct {
	net.Conn
	allowed func() bool
	closed  <-chan struct{}
	cancel  context.CancelFunc
}

func (s *streamLayer) track(connection net.Conn, peer trust.Key) *peerConn {
	ctx, cancel := context.WithCancel(s.ctx)
	context.AfterFunc(ctx, func() { connection.Close() })
	return &peerConn{connection, func() bool { return s.member.isPeer(peer) }, ctx.Done(), cancel}
}

func (c *peerConn) Close() error { c.cancel(); return nil }

func (c *peerConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if !c.allowed() {
		return 0, errNotMember
	}
	return n, err
}

func (m *Member) lookUp(id string) (trust.Operator, bool) {
	var key trust.Key
	_ = key.UnmarshalText([]byte(id)) // the zero key is not in the roster
	return m.roster().Operator(key)
}

// isPeer reports whether a key may take part in Raft: the roster names it, or its removal is not in the log yet.
func (m *Member) isPeer(key trust.Key) bool {
	n := m.node()
	return n != nil && slices.Contains(n.voters(), key.String()) || isMember(m.roster(), key)
}

// acceptRaft passes a connection to Raft and returns when it is closed.
func (m *Member) acceptRaft(_ *http.Server, connection *tls.Conn, _ http.Handler) {
	n, key := m.node(), keytls.Peer(connection.ConnectionState())
	if n == nil || !m.isPeer(key) {
		return
	}

	peer := n.streams.track(connection, key)
	defer peer.Close()

	var plane trust.Digest
	if _, err := io.ReadFull(peer, plane[:]); err != nil || plane != n.plane {
		return
	}

	select {
	case n.streams.incoming <- peer:
		<-peer.closed
	case <-peer.closed:
	}
}
