package transport

import (
	"net/netip"

	"colloid.net/meshd/mesh/overlay"
	"colloid.net/meshd/mesh/seal"
	"colloid.net/meshd/mesh/wire"
)

// Receive handles a datagram. It may decrypt in place.
func (t *Transport) Receive(from netip.AddrPort, datagram []byte) {
	now := t.host.Now()
	t.Counters.Received++
	if wire.IsRelay(datagram) {
		t.receiveRelayed(from, datagram)
		return
	}
	header, payload, trailer, err := t.config.Versions.ParseHeader(datagram)
	if err != nil {
		t.countUnknown(header, err)
		return
	}
	if header.Type.Joining() || header.Type == wire.TypeKey {
		t.host.Join(from, header, payload)
		return
	}
	t.Streams.keepSealed(header.Type, datagram)
	mine := header.Sender != t.config.Self || t.mayHaveSent(trailer) // check first: opening overwrites the tag
	header, payload, hop, err := t.opener.OpenHop(datagram)
	if err != nil {
		t.Counters.Unsealed++
		if err == seal.ErrReplayed {
			t.host.Replayed(from, header, len(datagram), trailer)
		} else if err == seal.ErrForged {
			t.host.WrongKey(header.Sender, from, len(datagram))
		}
		return
	}
	if header.Sender == t.config.Self {
		if !header.Type.Relayable() && !t.IsOwnAddress(from) && !mine {
			t.host.DuplicateID()
		}
		return
	}
	if !t.Admissible(from) {
		t.Counters.Malformed++
		return
	}
	if header.Type == wire.TypePing && t.nat.DialBack(now, header.Nonce, from) {
		return
	}
	if !t.vouched(header.Sender, from) {
		t.guard.Received(now, from, len(datagram))
	}
	if header.Type.Relayable() || header.Type == wire.TypeRelayOffer {
		t.Streams.receiveStream(from, header, payload, hop)
		return
	}
	t.heardVersion(header.Sender, header.Version)
	t.heard(header.Sender, from, header.Type)
	t.Streams.detectRestart(header.Sender)
	t.Pending.SetVersion(header.Sender, header.Version)
	t.deliver(replyPath{to: header.Sender, address: from}, header, payload)
}

// replyPath is the way back to the sender of a message.
type replyPath struct {
	to      wire.CellID
	address netip.AddrPort // source address; invalid if the message was relayed
	relay   netip.AddrPort // the relay used, if the sender is not a member
}

func (t *Transport) deliver(reply replyPath, header wire.Header, payload []byte) {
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

// heard records an authenticated datagram. Stream and volume messages are relayed under the originator's ID, so they
// prove neither its address nor its liveness.
func (t *Transport) heard(sender wire.CellID, from netip.AddrPort, kind wire.Type) {
	if kind >= wire.TypeStreamOpen && kind <= wire.TypeVolumeDone && kind != wire.TypeAEMerkleReq &&
		kind != wire.TypeAEMerkleResp && kind != wire.TypeAEVector {
		return
	}
	member := t.members.Get(sender)
	if member == nil {
		t.Pending.Put(t.host.Now(), sender, from, false)
		if !t.Pending.greeted(sender, from) {
			t.resync.UnknownPeer(sender, 0)
		}
		switch {
		case t.guard.Validated(t.host.Now(), from):
		case t.Pending.greeted(sender, from):
			t.guard.Validate(t.host.Now(), from)
		default:
			t.checkAddress(sender, from)
		}
		return
	}
	returned := t.resync.Returned(member)
	t.detector.Heard(t.host.Now(), sender)
	member.Heard = t.host.Now()
	switch {
	case member.Address == from:
		t.nat.Heard(t.host.Now(), member)
	case kind != wire.TypePunchSyn: // handled by hole punching
		t.checkAddress(sender, from)
	}
	if returned {
		t.resync.Want(sender)
	}
}

// vouched reports whether a member's address was validated recently enough to skip amplification accounting.
func (t *Transport) vouched(id wire.CellID, from netip.AddrPort) bool {
	m := t.members.Get(id)
	return m != nil && m.Address == from && m.Validated != 0 && t.host.Now().Sub(m.Validated) < vouchedFor
}

// vouchedFor is well below overlay.ValidationLifetime so that accounting resumes before the validation expires.
const vouchedFor = overlay.ValidationLifetime / 2

// Admissible reports whether from is a plausible cell address.
func (t *Transport) Admissible(from netip.AddrPort) bool {
	address := from.Addr()
	return from.Port() != 0 && !address.IsMulticast() && !address.IsUnspecified() &&
		(t.config.Loopback || !address.IsLoopback())
}
