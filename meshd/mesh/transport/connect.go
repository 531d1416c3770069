package transport

import (
	"bytes"
	"slices"
	"time"

	"colloid.net/internal/ratelimit"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/session"
	"colloid.net/meshd/mesh/wire"
)

// A message needs the recipient's public key, a session, and a finished briefing (see briefing.go). If one is missing,
// the message is held, and the datagram that obtains the missing part takes its place on the same path. There are no
// timers: the protocols' own retransmissions drive the handshake, and open the same NAT mappings as they would with a
// session.
const (
	heldPerPeer = 64
	heldMax     = 2048
	// heldFor is how long a message may wait. The protocols have repeated or abandoned an older one.
	heldFor = 2 * time.Second
	// repeatAfter keeps a burst of messages from causing a burst of initiations. It is below the spacing of PUNCH_SYNs.
	repeatAfter = 40 * time.Millisecond
	// renewRepeat is the retransmission interval of a handshake while the old session still works.
	renewRepeat = time.Second
)

// noSessionRate limits NO_SESSION, which answers unauthenticated datagrams.
var noSessionRate = ratelimit.PerSecond(1000, 1000)

// message is an outgoing message and its first hop.
type message struct {
	to      wire.CellID // the other end of the session
	via     nextHop
	header  wire.Header // for a relay envelope, only Type is set
	target  wire.CellID // for a relay envelope, the final recipient; otherwise 0
	payload []byte
}

type heldMessage struct {
	message
	at clock.Instant
}

// connection is the state of a peer that cannot be sent messages yet, is being briefed, or whose session is being
// renewed.
type connection struct {
	held      []heldMessage
	via       nextHop // of the latest attempt
	sentAt    clock.Instant
	pages     [][]byte    // the briefing as it was at its first page; nil if none is in progress
	digest    uint64      // of the revocations in pages
	page      uint16      // next page of the briefing
	unapplied wire.CellID // a binding revocation that the peer has not applied in this briefing, or 0
	repeated  bool        // a briefing has ended that way before
}

// connector opens sessions, and sends and receives on them.
type connector struct {
	t                         *Transport
	sessions                  *session.Table
	connections               map[wire.CellID]*connection
	held                      int           // messages in all connections
	droppedAt                 clock.Instant // see dropStale
	noSessions, strangerPages ratelimit.Bucket
}

// post seals and sends a message, or holds it until the peer is ready.
func (k *connector) post(m message) {
	if _, ok := k.t.versionFor(m.to); !ok {
		k.t.Counters.NoVersion++
		return
	}

	now, peer := k.t.host.Now(), k.sessions.Peer(m.to)
	if !k.ready(peer) {
		k.hold(m)
		k.connect(m.to, m.via, repeatAfter)
		return
	}

	k.sealAndSend(peer, m)
	if expectsReply(m.header.Type) {
		peer.Asked(now)
	}

	// An initiation is larger than many messages, so it must not follow a reply to an unverified address.
	if peer.RenewalDue(now) && (m.to != k.t.reply.to || m.via.Address != k.t.reply.address) {
		k.connect(m.to, m.via, renewRepeat)
	}
}

func (k *connector) ready(peer *session.Peer) bool {
	return peer.Ready(k.t.host.Now()) && k.t.host.Allowed(peer.Key) && k.briefed(peer)
}

func (k *connector) sealAndSend(peer *session.Peer, m message) {
	if m.target != 0 {
		envelope := append(wire.AppendRelay(k.t.envelope[:0], m.header.Type, m.target), m.payload...)
		k.t.transmit(m.to, m.via.Address, k.sessions.Seal(peer, envelope, len(envelope)))
		return
	}

	var ok bool
	m.header.Version, ok = k.t.versionFor(m.to)
	if !ok {
		return
	}

	m.header.PayloadLength = uint16(len(m.payload))
	datagram := append(wire.AppendHeader(k.t.scratch[:0], m.header), m.payload...)
	k.sendVia(m.to, m.via, k.sessions.Seal(peer, datagram, wire.HeaderSize))
}

// sendVia sends a complete datagram directly, or inside an envelope for the relay.
func (k *connector) sendVia(to wire.CellID, via nextHop, datagram []byte) {
	if via.Relay == 0 {
		k.t.transmit(to, via.Address, datagram)
		return
	}

	k.t.Counters.Relayed++
	k.post(message{
		to: via.Relay, via: nextHop{Address: via.Address},
		header: wire.Header{Type: wire.RelayFirst}, target: to, payload: datagram,
	})
}

func (k *connector) connection(id wire.CellID) *connection {
	c := k.connections[id]
	if c == nil {
		c = new(connection)
		k.connections[id] = c
	}
	return c
}

// hold keeps a copy of m. If the queue is full, the oldest message is dropped.
func (k *connector) hold(m message) {
	if k.held >= heldMax {
		k.dropStale()
	}

	c := k.connection(m.to)
	if len(c.held) == heldPerPeer || k.held >= heldMax {
		k.t.Counters.Unroutable++
		if len(c.held) == 0 {
			return
		}
		c.held = slices.Delete(c.held, 0, 1)
		k.held--
	}

	m.payload = bytes.Clone(m.payload)
	c.held = append(c.held, heldMessage{m, k.t.host.Now()})
	k.held++
}

// dropStale drops the messages that have waited too long, and the connections that have been given up.
func (k *connector) dropStale() {
	now := k.t.host.Now()
	if now.Sub(k.droppedAt) < repeatAfter {
		return
	}

	k.droppedAt = now
	for id, c := range k.connections { // the order does not affect the result
		k.held -= len(c.held)
		c.held = slices.DeleteFunc(c.held, func(m heldMessage) bool { return now.Sub(m.at) >= heldFor })
		k.held += len(c.held)
		if len(c.held) == 0 && now.Sub(c.sentAt) >= heldFor {
			delete(k.connections, id)
		}
	}
}

// connect takes the next step towards a ready peer, unless that was done on the same path within the interval.
func (k *connector) connect(to wire.CellID, via nextHop, interval time.Duration) {
	now, c := k.t.host.Now(), k.connection(to)
	if c.sentAt != 0 && c.via == via && now.Sub(c.sentAt) < interval {
		return
	}

	c.via = via
	c.sentAt = now
	peer := k.sessions.Peer(to)
	if key, known := k.t.host.PublicKey(to); known && (peer == nil || peer.Key != key) {
		peer = k.sessions.Add(key)
	}

	switch {
	case peer == nil:
		k.sendVia(to, via, k.t.plain(wire.TypeIdentify, 0, k.sessions.IdentifyRequest()))
	case !peer.Ready(now) || peer.RenewalDue(now):
		k.initiate(peer, via)
	default:
		k.brief(peer, via)
	}
}

func (k *connector) initiate(peer *session.Peer, via nextHop) {
	if payload := k.sessions.Initiate(k.t.host.Now(), peer); payload != nil {
		k.sendVia(peer.Key.ID(), via, k.t.plain(wire.TypeInitiation, 0, payload))
	}
}

// release sends the held messages if the peer is ready, and reports whether it sent any.
func (k *connector) release(peer *session.Peer) (sent bool) {
	c := k.connections[peer.Key.ID()]
	if c == nil || !k.ready(peer) {
		return false
	}

	held := c.held
	c.held = nil
	k.held -= len(held)

	// A peer that is ready for this cell's messages may still be reading the briefing that it needs to accept them.
	if c.pages == nil {
		delete(k.connections, peer.Key.ID())
	}

	for _, m := range held {
		if k.t.host.Now().Sub(m.at) < heldFor {
			k.sealAndSend(peer, m.message)
			sent = true
		}
	}

	return sent
}

// receivePlain handles a datagram that belongs to no session.
func (k *connector) receivePlain(via nextHop, header wire.Header, payload []byte) {
	now, sender := k.t.host.Now(), header.Sender
	switch header.Type {
	case wire.TypeJoin, wire.TypeJoinReply:
		if via.Relay == 0 {
			k.t.host.Join(via.Address, header, payload)
		}
	case wire.TypeDialBack:
		if via.Relay == 0 {
			k.t.nat.DialBack(now, header.Nonce, via.Address)
		}
	case wire.TypeIdentify:
		k.receiveIdentify(via, sender, payload)
	case wire.TypeInitiation:
		if kind, reply := k.sessions.Respond(now, session.Source(via), sender, payload); reply != nil {
			k.answer(sender, via, k.t.plain(kind, 0, reply))
		}
	case wire.TypeResponse:
		if peer := k.sessions.Finish(now, payload); peer != nil {
			k.established(peer, via)
		}
	case wire.TypeCookie:
		if peer, c := k.sessions.Peer(sender), k.connections[sender]; peer != nil && c != nil && k.sessions.AcceptCookie(peer, payload) {
			k.initiate(peer, c.via)
		}
	case wire.TypeNoSession:
		if peer := k.sessions.Peer(sender); peer != nil {
			peer.NoSession(now, header.Nonce)
		}
	}
}

// answer replies to an unauthenticated datagram with one that is no larger.
func (k *connector) answer(to wire.CellID, via nextHop, datagram []byte) {
	if via.Relay != 0 {
		k.sendVia(to, via, datagram)
		return
	}
	// NAT classification is not told: a flood from forged addresses would displace the real ones, and the datagram
	// that is being answered has already passed the filter.
	k.t.emit(via.Address, datagram)
}

func (k *connector) receiveIdentify(via nextHop, sender wire.CellID, payload []byte) {
	key, request, ok := k.sessions.ParseIdentify(payload)
	if !ok || key.ID() != sender || sender == k.t.config.Self {
		return
	}
	if request {
		k.answer(sender, via, k.t.plain(wire.TypeIdentify, 0, k.sessions.IdentifyReply()))
		return
	}
	if via.Relay == 0 {
		k.t.host.Identified(sender, via.Address)
	}

	c := k.connections[sender]
	if c == nil {
		return
	}

	// The response to a relayed request may come back through another relay.
	bothRelayed := c.via.Relay != 0 && via.Relay != 0
	if (c.via == via || bothRelayed) && k.sessions.Peer(sender) == nil {
		k.initiate(k.sessions.Add(key), via)
	}
}

// established continues after a handshake that this cell began.
func (k *connector) established(peer *session.Peer, answeredVia nextHop) {
	id, via := peer.Key.ID(), answeredVia
	if c := k.connections[id]; c != nil {
		if c.via == via && via.Relay == 0 {
			k.t.guard.Validate(k.t.host.Now(), via.Address)
		}
		via = c.via // anyone on the path can change a response's source address
	}

	k.t.Streams.detectRestart(peer)
	switch {
	case !k.ready(peer):
		k.brief(peer, via)
	case !k.release(peer):
		// The responder uses the session only after it has received a datagram on it.
		k.sealAndSend(peer, message{to: id, via: via, header: wire.Header{Type: wire.TypePunchKeep, Sender: k.t.config.Self}})
	}
}

// open authenticates a datagram or an envelope and returns the cell that sealed it, or nil. claimed is the cell to tell
// if the session is unknown; it is needed only if the datagram was relayed.
func (k *connector) open(via nextHop, claimed wire.CellID, datagram []byte, clear int) *session.Peer {
	now := k.t.host.Now()
	opened, err := k.sessions.Open(now, datagram, clear)
	if err != nil {
		k.t.Counters.Unsealed++
		if err == session.ErrUnknown && k.noSessions.Take(int64(now), noSessionRate, 1) {
			k.answer(claimed, via, k.t.plain(wire.TypeNoSession, session.Index(datagram), nil))
		}
		return nil
	}

	if opened.First {
		if nextHop(opened.Source) == via && via.Relay == 0 {
			k.t.guard.Validate(now, via.Address)
		}
		k.t.Streams.detectRestart(opened.Peer)
		k.release(opened.Peer)
	}

	return opened.Peer
}
