package blockd

import (
	"crypto/tls"
	"net"
	"testing"
	"time"

	"colloid.net/internal/trust"
	"colloid.net/internal/trust/keytls"
	"colloid.net/internal/trust/trusttest"
	"colloid.net/ipc/blockpb"
)

// pipeListener accepts connections that seem to come from any address.
type pipeListener struct {
	net.Listener
	pending chan net.Conn
}

func (l pipeListener) Accept() (net.Conn, error) {
	conn, isOpen := <-l.pending
	if !isOpen {
		return nil, net.ErrClosed
	}
	return conn, nil
}

// pipeFrom has no deadline, so only an eviction closes it.
type pipeFrom struct {
	net.Conn
	address net.IP
}

func (p pipeFrom) RemoteAddr() net.Addr      { return &net.TCPAddr{IP: p.address, Port: 1} }
func (pipeFrom) SetDeadline(time.Time) error { return nil }

func TestOutsidersCannotEvictTheHandshakeOfAPeer(t *testing.T) {
	v := new(volume)
	v.peerAddresses.Store(new(addressesOf([]*blockpb.Peer{{Address: "192.0.2.1:12423"}})))
	d := &Daemon{key: trusttest.Private("self"), volumes: map[string]*volume{"db-0": v}}

	listener := pipeListener{pending: make(chan net.Conn)}
	defer close(listener.pending)
	go d.acceptPeers(listener)

	dial := func(from net.IP) net.Conn {
		near, far := net.Pipe()
		t.Cleanup(func() { near.Close() })
		listener.pending <- pipeFrom{far, from}
		return near
	}

	// A peer has one connection for each volume, which makes it the largest holder.
	peer := []net.Conn{dial(net.IPv4(192, 0, 2, 1)), dial(net.IPv4(192, 0, 2, 1))}
	for i := range 3 * handshakesMax {
		dial(net.IPv4(198, 51, byte(i), 1))
	}

	config := keytls.Config(trusttest.Private("peer"), func(trust.Key) bool { return true }, protocol)
	for _, conn := range peer {
		mustSucceed(t, tls.Client(conn, config).Handshake())
	}
}
