package blockd

import (
	"bytes"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"colloid.net/internal/fairshare"
	"colloid.net/internal/trust"
	"colloid.net/internal/trust/keytls"
	"colloid.net/ipc/blockpb"
	"colloid.net/volumed/blockd/replica"
)

// Each replica opens one TLS connection to each of its peers, and only sends on it: first a hello, then messages, each
// preceded by its length in 32 bits. Heartbeats take another connection; see pulse.
const (
	protocol      = "colloid-block/1"
	frameMax      = 8 << 20
	queueMax      = 8 << 20 // bytes that wait for one peer
	handshakesMax = 64
	dialTimeout   = 2 * time.Second
	redialDelay   = 100 * time.Millisecond
	// fallbackDelay is the head start of a peer's own address over the cluster network, as in RFC 8305.
	fallbackDelay = 250 * time.Millisecond
	// A connection through the cluster network looks for the direct path at intervals that double between these two.
	directRetryMin = time.Second
	directRetryMax = time.Minute
	// deadAfter is how long TCP may retransmit. Beyond it, a new connection finds a healed path sooner.
	deadAfter = 5 * time.Second
)

// hello names the two replicas that a connection joins.
type hello struct {
	Group    [80]byte // padded with zeros
	From, To uint64
	IsPulse  bool // the connection serves all volumes of the two hosts, and the rest only authenticates it
}

// link joins a replica to one peer.
type link struct {
	sender
	volume     *volume
	peer       *blockpb.Peer
	pulse      *pulse
	heartbeats chan *replica.Message // from the peer's pulse
}

// setPeers opens and closes links. The caller holds the mutex.
func (v *volume) setPeers(peers []*blockpb.Peer) {
	v.peerAddresses.Store(new(addressesOf(peers)))

	for id, l := range v.links {
		if !slices.ContainsFunc(peers, func(p *blockpb.Peer) bool { return proto.Equal(p, l.peer) }) {
			l.cancel()
			v.daemon.pulses.leave(l)
			delete(v.links, id)
		}
	}

	for _, peer := range peers {
		if v.links[peer.Replica] != nil {
			continue
		}
		l := &link{volume: v, peer: peer, heartbeats: make(chan *replica.Message, heartbeatsMax)}
		l.init(v.daemon, peer)
		l.pulse = v.daemon.pulses.join(l)
		v.links[peer.Replica] = l
		go l.run(l.greeting)
		go l.handleHeartbeats()
	}
}

// describeLinks returns blockpb.Status.Links.
func (v *volume) describeLinks() map[uint64]bool {
	links := map[uint64]bool{}
	for id, l := range v.links {
		if l.isConnected.Load() {
			links[id] = l.isDetour.Load()
		}
	}
	return links
}

// greeting changes if the replica is replaced.
func (l *link) greeting() hello {
	greeting := hello{From: l.volume.status.Load().GetReplica(), To: l.peer.Replica}
	copy(greeting.Group[:], l.volume.group)
	return greeting
}

// send implements replica.Config.Send.
func (v *volume) send(m *replica.Message) bool {
	l := v.links[m.To]
	if l == nil {
		return false
	}

	// Heartbeats must not keep a lease alive towards a peer that can get no data, so they then share the fate of the data.
	if m.IsHeartbeat() && l.delivers() && l.pulse.send(l, m) {
		l.flush() // deferred messages wait no longer than for this one
		return true
	}

	if !l.enqueue(nil, m) {
		return false
	}
	if !m.Deferrable() {
		signal(l.wake)
	}
	return true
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
			switch {
			case err != nil:
				// Anyone can connect, and a peer often learns of a new replica before this host does.
				slog.Debug("refused a connection", "from", socket.RemoteAddr(), "error", err)
			case greeting.IsPulse:
				defer l.pulse.accept(socket)()
				d.pulses.receive(conn, l.peer.Key)
			default:
				defer l.accept(socket)()
				v.receive(conn, greeting)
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
		return nil, nil, greeting, fmt.Errorf("read the greeting: %w", err)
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

func (v *volume) receive(stream io.Reader, greeting hello) {
	for {
		m, err := readMessage(stream)
		if err != nil {
			slog.Debug("the connection from a peer has ended", "volume", v.group, "error", err)
			return
		}

		m.From = greeting.From
		m.To = greeting.To
		v.handle(func() { v.space.Receive(m) })
	}
}

var errTooLarge = errors.New("the message is too large")

func readMessage(stream io.Reader) (*replica.Message, error) {
	var prefix [4]byte
	if _, err := io.ReadFull(stream, prefix[:]); err != nil {
		return nil, err
	}

	length := int(binary.LittleEndian.Uint32(prefix[:]))
	if length > frameMax {
		return nil, errTooLarge
	}

	buffer := slices.Grow(takeBuffer(), length)[:length]
	defer releaseBuffer(buffer)
	if _, err := io.ReadFull(stream, buffer); err != nil {
		return nil, fmt.Errorf("read a message: %w", err)
	}

	return replica.DecodeMessage(buffer)
}
