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
	if to == t.reply.to && t.reply.relay.IsValid() {
		t.sendBack(to, kind, nonce, payload)
		return
	}
	address, named, ok := t.Pending.Address(to)
	if !ok {
		t.Counters.Unroutable++
		return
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
	datagram := t.seal(t.scratch[:0], to, kind, nonce, payload)
	if datagram == nil {
		return
	}
	m := t.members.Get(to)
	switch {
	case m == nil:
		t.transmit(address, datagram)
	case m.Contactee == address.Addr() && t.host.Now().Sub(m.Contacted) < nat.ContactedEvery:
		t.emit(address, datagram)
	default:
		m.Contacted, m.Contactee = t.host.Now(), address.Addr()
		t.transmit(address, datagram)
	}
}

// seal appends a sealed datagram to dst. It returns nil if the recipient shares no protocol version.
func (t *Transport) seal(dst []byte, to wire.CellID, kind wire.Type, nonce uint32, payload []byte) []byte {
	if len(payload) > wire.SealedPayloadMax {
		panic("transport: payload too large for a sealed datagram")
	}
	version, ok := t.versionFor(to)
	if !ok {
		t.Counters.NoVersion++
		return nil
	}
	header := wire.Header{
		Version: version, Type: kind, PayloadLength: uint16(len(payload)), Sender: t.config.Self, Nonce: nonce,
	}
	begin := len(dst)
	dst = append(wire.AppendHeader(dst, header), payload...)
	dst = append(dst[:begin], t.sealer.Seal(dst[begin:])...)
	t.sentLately.note(dst[len(dst)-wire.TrailerSize:])
	return dst
}

// transmit hands a datagram to the network.
func (t *Transport) transmit(address netip.AddrPort, datagram []byte) {
	t.nat.Contacted(t.host.Now(), address)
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

// SendJoin sends a message of the join handshake, which is not sealed with the cluster key.
func (t *Transport) SendJoin(to netip.AddrPort, kind wire.Type, nonce uint32, payload []byte) {
	header := wire.Header{
		Version: t.config.Versions.Max, Type: kind, PayloadLength: uint16(len(payload)), Sender: t.config.Self,
		Nonce: nonce,
	}
	t.config.Network.Send(to, append(wire.AppendHeader(t.scratch[:0], header), payload...))
}

// SendKey sends a KEY message. Unless the address is known to be the recipient's, the amplification limit applies.
func (t *Transport) SendKey(to wire.CellID, address netip.AddrPort, payload []byte) {
	known, named, _ := t.Pending.Address(to)
	if m := t.members.Get(to); m != nil {
		known, named = m.Address, true
	}
	if (!named || known != address) && !t.guard.AllowSend(t.host.Now(), address, wire.HeaderSize+len(payload)) {
		t.Counters.Guarded++
		return
	}
	header := wire.Header{
		Version: t.config.Versions.Max, Type: wire.TypeKey, PayloadLength: uint16(len(payload)), Sender: t.config.Self,
	}
	t.transmit(address, append(wire.AppendHeader(t.scratch[:0], header), payload...))
}

// nextHop is the next hop of a datagram.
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
		if hop.Relay == 0 {
			t.SendTo(m.ID, hop.Address, kind, nonce, payload)
			continue
		}
		head := wire.AppendRelay(t.scratch[:0], wire.RelayFirst, m.ID)
		t.Counters.Relayed++
		if datagram := t.seal(head, m.ID, kind, nonce, payload); datagram != nil {
			t.transmit(hop.Address, datagram)
		}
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
