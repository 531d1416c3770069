package transport

import (
	"net/netip"

	"colloid.net/meshd/mesh/wire"
)

// receiveEnvelope handles a relayed datagram, addressed either to this cell or to a peer.
func (t *Transport) receiveEnvelope(from netip.AddrPort, envelope []byte) {
	kind, target, inner, err := wire.ParseRelay(envelope)
	if err != nil {
		t.Counters.Malformed++
		return
	}

	via := nextHop{Address: from}
	peer := t.connector.open(via, 0, envelope, len(envelope)-wire.TrailerSize)
	if peer == nil {
		return
	}

	hop := peer.Key.ID()
	if !t.vouched(hop, from) {
		t.guard.Received(t.host.Now(), from, len(envelope))
	}

	switch {
	case !t.host.Allowed(peer.Key):
		t.connector.refuse(peer, via)
	case target == t.config.Self:
		t.receive(nextHop{Address: from, Relay: hop}, inner)
	default:
		t.relayDatagram(from, hop, kind, target, inner)
	}
}

// receiveRelayed delivers an authenticated message whose source address is the relay's.
func (t *Transport) receiveRelayed(via nextHop, header wire.Header, payload []byte) {
	t.heardVersion(header.Sender, header.Version)
	reply := replyPath{to: header.Sender}
	if m := t.members.Get(header.Sender); m != nil {
		returned := t.resync.Returned(m)
		t.detector.Heard(t.host.Now(), m.ID)
		m.Heard = t.host.Now()
		t.nat.HeardRelayed(t.host.Now(), m, via.Relay)
		t.creditRelay(via.Address)
		if returned {
			t.resync.Want(m.ID)
		}
	} else {
		reply.relay = via
		t.resync.UnknownPeer(header.Sender, via.Relay)
	}

	t.deliver(reply, header, payload)
}

// creditRelay records that the home relay at from is alive.
func (t *Transport) creditRelay(from netip.AddrPort) {
	for _, id := range t.nat.HomeRelays() {
		if m := t.members.Get(id); m != nil && m.Address == from {
			t.nat.Carried(t.host.Now(), m)
		}
	}
}

// relayDatagram passes a member's datagram on in a new envelope. A datagram takes at most two relays, so it cannot loop.
func (t *Transport) relayDatagram(from netip.AddrPort, hop wire.CellID, kind wire.Type, target wire.CellID, inner []byte) {
	m, origin := t.members.Get(target), t.members.Get(hop)
	reachable := m != nil && m.Addressable()
	validOrigin := origin != nil && origin.InService() && hop != target
	if !reachable || !validOrigin || t.host.Booting() {
		t.Counters.RelayRefused++
		return
	}

	// Streams have a separate rate limit so that they cannot starve the sender's probes.
	streams := wire.Type(inner[1]).Relayable() || wire.Type(inner[1]) == wire.TypeRelayOffer
	limit := &t.relayLimit
	if streams {
		limit = &t.streamLimit
	}
	if !streams {
		t.heard(hop, from, wire.TypePunchKeep)
	}
	if !limit.Allow(t.host.Now(), hop) {
		t.Counters.RelayRefused++
		return
	}

	next := m
	if !t.nat.Direct(t.host.Now(), m) {
		if kind == wire.RelayLast {
			// A home relay still tries if it has temporarily lost its client.
			if !m.HasHomeRelay(t.config.Self) {
				t.Counters.RelayRefused++
				return
			}
		} else if home := t.homeRelayOf(m, origin.ID); home != nil {
			next = home
		}
	}

	t.Counters.PassedOn++
	t.connector.post(message{
		to: next.ID, via: nextHop{Address: next.Address},
		header: wire.Header{Type: wire.RelayLast}, target: target, payload: inner,
	})
}

// homeRelayOf returns a reachable home relay of m.
func (t *Transport) homeRelayOf(m *member, except wire.CellID) *member {
	for _, id := range m.HomeRelays {
		if home := t.members.Get(id); id != except && home != nil && t.carries(home) {
			return home
		}
	}
	return nil
}
