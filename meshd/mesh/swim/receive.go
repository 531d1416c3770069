package swim

import (
	"net/netip"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/overlay"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

var unknownAddress netip.AddrPort

// Receive handles an authenticated PING, PONG, PING_REQ or PING_REQ_ACK. address is zero for relayed messages.
// Malformed and unexpected messages are dropped silently.
func (d *Detector) Receive(now clock.Instant, from wire.CellID, address netip.AddrPort,
	h wire.Header, payload []byte) {
	d.checkForPause(now)
	m := d.members.Get(from)
	if m != nil {
		if address.IsValid() {
			m.Source, m.SourceHeard = address, now
		}
		d.heard(now, m)
	}

	switch h.Type {
	case wire.TypePing:
		// Answer any sender: the PONG is no larger than the PING.
		if _, err := wire.ParsePing(payload); err == nil {
			d.options.Send(from, wire.TypePong, h.Nonce, wire.AppendPing(d.payload[:0], address))
		}
	case wire.TypePong:
		if observed, err := wire.ParsePing(payload); err == nil && m != nil {
			d.receivePong(now, m, address, h.Nonce, observed)
		}
	case wire.TypePingReq:
		if target, err := wire.ParsePingReq(payload, d.wireOptions()); err == nil && m != nil {
			d.receiveRequest(now, from, h.Nonce, target.ID)
		}
	case wire.TypePingReqAck:
		if ack, err := wire.ParsePingReqAck(payload); err == nil && m != nil {
			d.receiveAck(now, m, h.Nonce, ack)
		}
	}

	d.flush(now)
}

func (d *Detector) wireOptions() wire.Options { return wire.Options{Loopback: d.options.Loopback} }

// Heard records an authenticated datagram. It does not prove two-way contact, so it only extends a suspicion once, and
// sends a DEAD cell its status.
func (d *Detector) Heard(now clock.Instant, from wire.CellID) {
	d.checkForPause(now)
	if m := d.members.Get(from); m != nil {
		d.heard(now, m)
	}
	d.flush(now)
}

// Reached records that a member has echoed a nonce of another protocol, which proves two-way contact as a probe does.
func (d *Detector) Reached(now clock.Instant, id wire.CellID) {
	d.checkForPause(now)
	if m := d.members.Get(id); m != nil {
		d.cancelSuspicion(now, m)
	}
	d.flush(now)
}

// heard implements Heard for a known member.
func (d *Detector) heard(now clock.Instant, m *overlay.Member) {
	m.Heard = now
	if m.MemberState == schema.Dead {
		d.notifySuspect(now, m)
		return
	}

	p := d.attended(m.ID)
	suspected := p != nil && (p.suspectedAt != 0 || p.reportedAt != 0)
	if suspected && p.phase != phaseIdle {
		p.extended = true
	}
}

// receivePong handles a PONG. An echoed nonce is the only proof of two-way connectivity. address is the PONG's source,
// or zero if it was relayed, and observed is this cell's address as m sees it.
func (d *Detector) receivePong(now clock.Instant, m *overlay.Member, address netip.AddrPort,
	nonce uint32, observed netip.AddrPort) {
	q, ok := d.outstanding.take(now, m.ID, nonce)
	if !ok || q.kind == kindRequest { // a PING_REQ is answered by PING_REQ_ACK
		return
	}

	d.noteConnectivity(now)
	recordResponse(now, m)

	// An on-path attacker can forge the PONG's source, so it never replaces the address that the nonce was sent to.
	if !m.Address.IsValid() {
		m.Address = address
		d.members.Revised()
	}

	direct := address.IsValid() // a relayed PONG proves that the member is alive, but nothing about addresses
	if direct {
		m.Validated = now
	}

	m.ObserveRTT(now.Sub(q.sent))
	if q.kind == kindScheduled {
		d.health.improve()
	}

	d.cancelSuspicion(now, m)
	if q.kind == kindRelay { // this cell has probed m for another cell, which awaits the result
		d.relaySucceeded(m.ID, nonce, observed)
	}
	if d.options.Validated != nil && direct {
		d.options.Validated(now, m)
	}
	if d.options.Observed != nil && observed.IsValid() && direct {
		d.options.Observed(now, m.ID, observed)
	}
}

// receiveAck handles the result of an indirect probe. A negative result proves only that the helper is reachable.
func (d *Detector) receiveAck(now clock.Instant, helper *overlay.Member, nonce uint32, ack wire.PingReqAck) {
	q, ok := d.outstanding.take(now, helper.ID, nonce)
	if !ok || q.kind != kindRequest || q.about != ack.Target {
		return
	}

	d.noteConnectivity(now)
	recordResponse(now, helper)
	if !ack.Reachable {
		// The helper may still report a late PONG, so keep the request outstanding.
		d.outstanding.add(q)
		return
	}

	if target := d.members.Get(ack.Target); target != nil {
		// The round is still open, so its direct PING is unanswered although the target is alive.
		if p := d.peers[target.ID]; p != nil && p.phase == phaseRounds && d.options.Detour != nil {
			d.options.Detour(now, target, helper.ID)
		}
		d.cancelSuspicion(now, target)
	}
}
