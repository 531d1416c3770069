package transport

import (
	"net/netip"
	"time"

	"colloid.net/meshd/mesh/nat"
	"colloid.net/meshd/mesh/wire"
)

// Send routes, seals and transmits a message. Messages to unknown cells are counted and dropped; the protocols
// retransmit as needed.
func (t *Transport) Send(to wire.CellID, kind wire.Type, nonce uint32, payload []byte) {
	if len(payload) > wire.SealedPayloadMax {
		t.sendSegments(to, kind, nonce, payload)
		return
	}

	if member := t.members.Get(to); member != nil && member.Address.IsValid() {
		if to != t.reply.to || !t.reply.address.IsValid() {
			t.sendMember(member, kind, nonce, payload)
			return
		}

		address := t.reply.address
		// The peer may have moved, or an attacker may be replaying its datagrams from a spoofed address.
		if address != member.Address &&
			!t.guard.AllowSend(t.host.Now(), address, wire.HeaderSize+len(payload)+wire.TrailerSize) {
			t.Counters.Guarded++
			return
		}

		t.SendTo(to, address, kind, nonce, payload)
		return
	}

	if to == t.reply.to && t.reply.relay.Relay != 0 {
		t.connector.post(t.compose(to, t.reply.relay, kind, nonce, payload)) // only the relay can reach an unknown peer
		return
	}

	address, named, ok := t.Pending.Address(to)
	if !ok {
		t.Counters.Unroutable++
		return
	}

	// A reply goes back to the source of the request, as it does for a member.
	if source := t.reply.address; to == t.reply.to && source.IsValid() && source != address {
		address = source
		named = false
	}

	// Limit traffic to an unverified address until it has echoed a nonce.
	if !named && !t.guard.AllowSend(t.host.Now(), address, wire.HeaderSize+len(payload)+wire.TrailerSize) {
		t.Counters.Guarded++
		return
	}

	t.SendTo(to, address, kind, nonce, payload)
}

// SendTo sends to a cell at an address, in a version that the cell understands.
func (t *Transport) SendTo(to wire.CellID, address netip.AddrPort, kind wire.Type, nonce uint32, payload []byte) {
	t.connector.post(t.compose(to, nextHop{Address: address}, kind, nonce, payload))
}

// compose returns a message of this cell.
func (t *Transport) compose(to wire.CellID, via nextHop, kind wire.Type, nonce uint32, payload []byte) message {
	if len(payload) > wire.SealedPayloadMax {
		panic("transport: payload too large for a sealed datagram")
	}
	return message{to: to, via: via, header: wire.Header{Type: kind, Sender: t.config.Self, Nonce: nonce}, payload: payload}
}

// transmit hands a datagram for a cell to the network, and tells NAT classification about the address.
func (t *Transport) transmit(to wire.CellID, address netip.AddrPort, datagram []byte) {
	now := t.host.Now()
	switch m := t.members.Get(to); {
	case m == nil:
		t.nat.Contacted(now, address)
	case m.Contactee != address.Addr() || now.Sub(m.Contacted) >= nat.ContactedEvery:
		m.Contacted, m.Contactee = now, address.Addr()
		t.nat.Contacted(now, address)
	}

	t.emit(address, datagram)
}

func (t *Transport) emit(address netip.AddrPort, datagram []byte) {
	t.Counters.Sent++
	t.Counters.SentBytes += uint64(len(datagram))
	t.config.Network.Send(address, datagram)
}

// expectsReply reports whether a message type expects a response.
func expectsReply(kind wire.Type) bool {
	switch kind {
	case wire.TypePing, wire.TypeDelta, wire.TypeAEBegin:
		return true
	}
	return false
}

// SendJoin sends a message of the join handshake, which has its own encryption.
func (t *Transport) SendJoin(to netip.AddrPort, kind wire.Type, nonce uint32, payload []byte) {
	t.config.Network.Send(to, t.plain(kind, nonce, payload))
}

// nextHop is the next hop of an outgoing datagram, or the previous hop of an incoming one.
type nextHop struct {
	Address netip.AddrPort
	Relay   wire.CellID // 0 for a direct path
}

// route returns the next hop to m, direct or relayed. It returns both while the direct path is in doubt.
func (t *Transport) route(m *member) (hops [2]nextHop, count int) {
	route := t.nat.Route(t.host.Now(), m)
	if route.Direct {
		hops[count] = nextHop{Address: m.Address}
		count++
	}
	if relay := t.members.Get(route.Relay); relay != nil && relay.Address.IsValid() {
		hops[count] = nextHop{Address: relay.Address, Relay: relay.ID}
		count++
	}

	return hops, count
}

// sendMember sends a message to m, directly or through a relay.
func (t *Transport) sendMember(m *member, kind wire.Type, nonce uint32, payload []byte) {
	hops, count := t.route(m)
	asks := expectsReply(kind)
	for _, hop := range hops[:count] {
		t.nat.Sent(t.host.Now(), m.ID, nat.Route{Direct: hop.Relay == 0, Relay: hop.Relay}, asks)
		t.connector.post(t.compose(m.ID, hop, kind, nonce, payload))
	}

	if count == 0 {
		t.Counters.Unroutable++
	}
}

// heardLately is how recently a peer must have been seen to be tried as a relay.
const heardLately = 60 * time.Second

// answers reports whether m appears reachable.
func (t *Transport) answers(m *member) bool {
	return m.InService() && m.Address.IsValid() && !t.detector.Suspected(m.ID)
}

// carries reports whether m can be a stream hop. It must be directly reachable, so that streams do not exhaust the
// datagram relays.
func (t *Transport) carries(m *member) bool { return t.answers(m) && t.nat.Direct(t.host.Now(), m) }
