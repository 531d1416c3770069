package transport

import (
	"net/netip"

	"colloid.net/meshd/mesh/seal"
	"colloid.net/meshd/mesh/wire"
)

// receiveRelayed handles a relayed datagram, addressed either to this cell or to a peer.
func (t *Transport) receiveRelayed(from netip.AddrPort, datagram []byte) {
	kind, target, inner, err := wire.ParseRelay(datagram)
	if err != nil {
		t.Counters.Malformed++
		return
	}
	if target != t.config.Self {
		t.relayDatagram(from, kind, target, datagram, inner)
		return
	}
	t.Streams.keepSealed(wire.Type(inner[1]), inner)
	header, payload, hop, err := t.opener.OpenHop(inner)
	t.checkRelayedKey(err, header.Sender, from, len(datagram))
	if err != nil || header.Sender == t.config.Self {
		t.Counters.Unsealed++
		return
	}
	if header.Type.Relayable() || header.Type == wire.TypeRelayOffer {
		t.Streams.receiveStream(netip.AddrPort{}, header, payload, hop)
		return
	}
	// The sender is authenticated, but the source address is the relay's.
	t.heardVersion(header.Sender, header.Version)
	reply := replyPath{to: header.Sender}
	if m := t.members.Get(header.Sender); m != nil {
		returned := t.resync.Returned(m)
		t.detector.Heard(t.host.Now(), m.ID)
		m.Heard = t.host.Now()
		t.nat.HeardRelayed(t.host.Now(), m.ID)
		t.creditRelay(from)
		if returned {
			t.resync.Want(m.ID)
		}
	} else if relay := t.memberAt(from); relay != nil {
		reply.relay = from // only the relay can reach an unknown peer
		t.resync.UnknownPeer(header.Sender, relay.ID)
	}
	t.deliver(reply, header, payload)
}

// checkRelayedKey reports a relayed datagram under another key. Keys are not relayed, so the previous hop is asked.
func (t *Transport) checkRelayedKey(err error, sender wire.CellID, from netip.AddrPort, size int) {
	if err != seal.ErrForged {
		return
	}
	for _, id := range t.nat.HomeRelays() {
		if m := t.members.Get(id); m != nil && m.Address == from {
			sender = id
		}
	}
	t.host.WrongKey(sender, from, size)
}

// memberAt returns the member with the address, or nil. It is called rarely enough for a linear scan.
func (t *Transport) memberAt(address netip.AddrPort) (found *member) {
	t.members.Each(func(m *member) bool {
		if m.Address == address {
			found = m
		}
		return found == nil
	})
	return found
}

// sendBack replies to an unknown peer through the relay that delivered its request.
func (t *Transport) sendBack(to wire.CellID, kind wire.Type, nonce uint32, payload []byte) {
	head := wire.AppendRelay(t.scratch[:0], wire.RelayFirst, to)
	t.Counters.Relayed++
	if datagram := t.seal(head, to, kind, nonce, payload); datagram != nil {
		t.transmit(t.reply.relay, datagram)
	}
}

// creditRelay records that the home relay at from is alive.
func (t *Transport) creditRelay(from netip.AddrPort) {
	for _, id := range t.nat.HomeRelays() {
		if m := t.members.Get(id); m != nil && m.Address == from {
			t.nat.Carried(t.host.Now(), m)
		}
	}
}

// relayDatagram relays a datagram if it is authentic and not a replay, which prevents loops and use by outsiders.
func (t *Transport) relayDatagram(from netip.AddrPort, kind wire.Type, target wire.CellID, datagram, inner []byte) {
	m := t.members.Get(target)
	if m == nil || !m.InService() || !m.Address.IsValid() || t.host.Booting() {
		t.Counters.RelayRefused++
		return
	}
	t.relayCopy = append(t.relayCopy[:0], inner...) // opening decrypts in place
	header, _, hop, err := t.opener.OpenHop(t.relayCopy)
	t.checkRelayedKey(err, header.Sender, from, len(datagram))
	if err != nil || header.Sender == t.config.Self || header.Sender == target {
		t.Counters.RelayRefused++
		return
	}
	origin := t.members.Get(hop)
	if origin == nil || !origin.InService() {
		t.Counters.RelayRefused++
		return
	}
	// Streams have a separate rate limit so that they cannot starve the sender's probes.
	streams := header.Type.Relayable() || header.Type == wire.TypeRelayOffer
	limit := &t.relayLimit
	if streams {
		limit = &t.streamLimit
	}
	if kind == wire.RelayFirst && !streams { // first hop, so from is the sender's address
		t.guard.Received(t.host.Now(), from, len(datagram))
		t.heard(header.Sender, from, wire.TypePunchKeep)
	}
	if !limit.Allow(t.host.Now(), hop) {
		t.Counters.RelayRefused++
		return
	}
	next := m.Address
	if !t.nat.Direct(t.host.Now(), m) {
		if kind == wire.RelayLast {
			// A home relay still tries if it has temporarily lost its client.
			if !m.HasHomeRelay(t.config.Self) {
				t.Counters.RelayRefused++
				return
			}
		} else if home := t.homeRelayOf(m, origin.ID); home != nil {
			next = home.Address
		}
	}
	t.Counters.PassedOn++
	wire.AppendRelay(datagram[:0], wire.RelayLast, target)
	t.transmit(next, datagram)
}

// homeRelayOf returns a reachable home relay of m.
func (t *Transport) homeRelayOf(m *member, except wire.CellID) *member {
	for _, id := range m.HomeRelays {
		if home := t.members.Get(id); id != except && home != nil && home.InService() && home.Address.IsValid() &&
			!t.detector.Suspected(id) && t.nat.Direct(t.host.Now(), home) {
			return home
		}
	}
	return nil
}
