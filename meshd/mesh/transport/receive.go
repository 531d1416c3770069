package transport

import (
	"net/netip"

	"colloid.net/meshd/mesh/overlay"
	"colloid.net/meshd/mesh/wire"
)

// Receive handles a datagram. It may decrypt in place.
func (t *Transport) Receive(from netip.AddrPort, datagram []byte) {
	t.Counters.Received++
	switch {
	case !t.Admissible(from):
		t.Counters.Malformed++
	case wire.IsRelay(datagram):
		t.receiveEnvelope(from, datagram)
	default:
		t.receive(nextHop{Address: from}, datagram)
	}
}

// receive handles a datagram that arrived directly or in an authentic envelope.
func (t *Transport) receive(via nextHop, datagram []byte) {
	header, payload, trailer, err := t.config.Versions.ParseHeader(datagram)
	switch {
	case err != nil:
		t.countUnknown(header, err)
		return
	case header.Type.Plain():
		t.connector.receivePlain(via, header, payload)
		return
	case len(trailer) == 0:
		t.Counters.Unsealed++
		return
	}

	peer := t.connector.open(via, header.Sender, datagram, wire.HeaderSize)
	if peer == nil {
		return
	}

	hop := peer.Key.ID()
	if via.Relay == 0 && !t.vouched(hop, via.Address) {
		t.guard.Received(t.host.Now(), via.Address, len(datagram))
	}

	impersonates := header.Sender != hop && !header.Type.Relayable()
	switch {
	case impersonates || header.Sender == t.config.Self:
		// Only a stream relay speaks for another cell, and streams have their own end-to-end keys.
		t.Counters.Unsealed++
	case header.Type == wire.TypeBriefing || header.Type == wire.TypeBriefingAck:
		t.connector.receiveBriefing(peer, via, header.Type, payload)
	case !t.host.Allowed(peer.Key):
		t.connector.refuse(peer, via)
	case header.Type.Relayable() || header.Type == wire.TypeRelayOffer:
		t.Streams.receiveStream(via, header, payload, hop)
	case via.Relay != 0:
		t.receiveRelayed(via, header, payload)
	default:
		t.heardVersion(hop, header.Version)
		t.heard(hop, via.Address, header.Type)
		t.Pending.SetVersion(hop, header.Version)
		t.deliver(replyPath{to: hop, address: via.Address}, header, payload)
	}
}

// replyPath is the way back to the sender of a message.
type replyPath struct {
	to      wire.CellID
	address netip.AddrPort // source address; invalid if the message was relayed
	relay   nextHop        // the relay used, if the sender is not a member
}

func (t *Transport) deliver(reply replyPath, header wire.Header, payload []byte) {
	if header.Type == wire.TypeSegment {
		segment, err := wire.ParseSegment(payload)
		if err != nil {
			t.Counters.Malformed++
			return
		}

		payload = t.reassembler.add(header.Sender, segment)
		if payload == nil {
			return
		}

		header.Type = segment.Of.Type
		header.PayloadLength = segment.Of.Size
	}

	t.reply = reply
	t.host.Message(reply.address, header, payload)
	t.reply = replyPath{}
}

// Consume processes the parts of a delivered message that concern addresses and paths. It reports whether the message
// needs no further handling.
func (t *Transport) Consume(from netip.AddrPort, header wire.Header, payload []byte) bool {
	switch header.Type {
	case wire.TypePong:
		if from.IsValid() && t.addressConfirmed(header.Sender, from, header.Nonce) {
			return true
		}
		if m := t.members.Get(header.Sender); m != nil && from.IsValid() {
			t.nat.Pong(t.host.Now(), m, from, header.Nonce, payload)
		}
	case wire.TypePing:
		if m := t.members.Get(header.Sender); m != nil && from.IsValid() {
			if observed, err := wire.ParsePing(payload); err == nil {
				t.nat.Hinted(t.host.Now(), m, from, observed)
			}
		}
	case wire.TypeFindNode, wire.TypeNodes:
		if t.finder.Receive(t.host.Now(), header, payload) != nil {
			t.Counters.Malformed++
		}
		return true
	case wire.TypePunchReq, wire.TypePunchSyn:
		if m := t.members.Get(header.Sender); m != nil {
			t.nat.Receive(t.host.Now(), m, from, header, payload)
		}
		return true
	case wire.TypePunchKeep:
		return true
	}

	return false
}

// countUnknown counts a datagram that was dropped because of its version or its type.
func (t *Transport) countUnknown(header wire.Header, err error) {
	switch err {
	case wire.ErrVersion:
		t.Counters.OtherVersion++
	case wire.ErrType:
		t.Counters.UnknownTypes[header.Type]++
	default:
		t.Counters.Malformed++
	}
}

// heard records an authenticated datagram that came directly from its sender.
func (t *Transport) heard(sender wire.CellID, from netip.AddrPort, kind wire.Type) {
	// These travel between any two addresses of the hosts, and must not move the path there.
	if kind == wire.TypeAddressQuery || kind == wire.TypeAddressProof {
		return
	}

	member := t.members.Get(sender)
	if member == nil {
		t.heardPending(sender, from)
		return
	}

	returned := t.resync.Returned(member)
	t.detector.Heard(t.host.Now(), sender)
	member.Heard = t.host.Now()
	switch {
	case member.Address == from:
		t.nat.Heard(t.host.Now(), member)
	case kind == wire.TypePunchSyn: // handled by hole punching
	case t.prefersPresentAddress(member, from):
	default:
		t.checkAddress(sender, from)
	}

	if returned {
		t.resync.Want(sender)
	}
}

// heardPending is heard for a peer that has no contact record yet.
func (t *Transport) heardPending(sender wire.CellID, from netip.AddrPort) {
	now := t.host.Now()

	// The source address may be forged, and a named address may be this cell's only way into the cluster. Like the
	// address of a member, it stays until the new one has answered.
	address, named, _ := t.Pending.Address(sender)
	if !named {
		address = from
	}

	t.Pending.Put(now, sender, address, false)
	if !t.Pending.greeted(sender, from) {
		t.resync.UnknownPeer(sender, 0)
	}

	switch {
	case address != from:
		t.checkAddress(sender, from)
	case t.guard.Validated(now, from):
	case t.Pending.greeted(sender, from):
		t.guard.Validate(now, from)
	default:
		t.checkAddress(sender, from)
	}
}

// vouched reports whether a member's address was validated recently enough to skip amplification accounting.
func (t *Transport) vouched(id wire.CellID, from netip.AddrPort) bool {
	m := t.members.Get(id)
	if m == nil || m.Address != from {
		return false
	}
	return m.Validated != 0 && t.host.Now().Sub(m.Validated) < vouchedFor
}

// vouchedFor is well below overlay.ValidationLifetime so that accounting resumes before the validation expires.
const vouchedFor = overlay.ValidationLifetime / 2

// Admissible reports whether from is a plausible cell address.
func (t *Transport) Admissible(from netip.AddrPort) bool {
	address := from.Addr()
	if address.IsLoopback() && !t.config.Loopback {
		return false
	}
	return from.Port() != 0 && !address.IsMulticast() && !address.IsUnspecified()
}
