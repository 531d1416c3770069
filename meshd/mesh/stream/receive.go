package stream

import (
	"slices"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
)

// Datagram is an authenticated stream message.
type Datagram struct {
	Header  wire.Header
	Payload []byte
	// Hop is the cell that sealed it: the sender, or a relay. A relay can name any sender.
	Hop wire.CellID
	// Validated is set if the source address has been validated.
	Validated bool
}

// Receive handles a stream message. Messages for unknown streams change no state.
func (m *Mux) Receive(now clock.Instant, d *Datagram) {
	m.now, m.stale = now, true
	m.stats.Received++
	switch d.Header.Type {
	case wire.TypeStreamOpen:
		m.receiveOpen(now, d)
	case wire.TypeStreamData, wire.TypeVolumeChunk:
		m.receiveData(now, d)
	case wire.TypeStreamAck:
		m.receiveAck(now, d)
	case wire.TypeStreamClose, wire.TypeVolumeDone:
		m.receiveClose(now, d)
	case wire.TypeRelayOffer:
		// Offers are only counted. Routing uses local knowledge, so that a peer cannot attract streams.
		if _, err := wire.ParseRelayOffer(d.Payload); err == nil {
			m.stats.RelayOffers++
		} else {
			m.stats.Malformed++
		}
	case wire.TypeVolumeRequest:
		m.receiveRequest(now, d)
	}

	m.deliver()
}

// find returns a datagram's stream, or relays the datagram. The nonce holds the destination tag in STREAM messages and
// the stream ID in VOL_REPL messages.
func (m *Mux) find(now clock.Instant, d *Datagram, id uint32) *Stream {
	volume := d.Header.Type >= wire.TypeVolumeRequest
	if volume && d.Header.Nonce != id {
		m.stats.Malformed++
		return nil
	}

	if volume || d.Header.Nonce == low(m.options.Self) {
		if s := m.streams[streamKey{d.Header.Sender, id}]; s != nil && (!volume || s.kind == wire.StreamVolume) {
			return s
		}
	}

	if (volume || d.Header.Nonce != low(m.options.Self)) && m.relay(now, d, id) {
		return nil
	}

	m.stats.Unknown++
	return nil
}

func (m *Mux) receiveData(now clock.Instant, d *Datagram) {
	data, err := wire.ParseStreamData(d.Payload)
	if err != nil {
		m.stats.Malformed++
		return
	}

	unknown := m.stats.Unknown
	s := m.find(now, d, data.Stream)
	switch {
	case s == nil:
		if m.stats.Unknown != unknown && !m.ackClosed(now, d, data.Stream) {
			m.sendReset(d.Header.Sender, d.Header.Sender, data.Stream, ReasonNoRoute)
		}
	case !s.state.established() || s.keys.open == nil:
	default:
		s.receiveData(now, data)
	}
}

// ackClosed acknowledges a retransmission for a stream that closed normally.
func (m *Mux) ackClosed(now clock.Instant, d *Datagram, id uint32) bool {
	key := streamKey{d.Header.Sender, id}
	for i := range m.tombstones {
		t := &m.tombstones[i]
		if t.key == key && t.cum != 0 && !t.until.Reached(now) {
			m.stats.Sent++
			m.options.Send(t.via, wire.TypeStreamAck, low(key.peer),
				wire.AppendStreamAck(m.payload[:0], wire.StreamAck{Stream: id, Sequence: t.cum}))
			return true
		}
	}

	return false
}

func (m *Mux) receiveClose(now clock.Instant, d *Datagram) {
	end, err := wire.ParseStreamClose(d.Payload)
	if err != nil {
		m.stats.Malformed++
		return
	}
	if end.Reset && (m.receiveReset(now, d, &end) || m.relayReset(d, &end)) {
		return
	}

	unknown := m.stats.Unknown
	s := m.find(now, d, end.Stream)
	switch {
	case s == nil:
		if m.stats.Unknown != unknown && !end.Reset && !m.ackClosed(now, d, end.Stream) {
			m.sendReset(d.Header.Sender, d.Header.Sender, end.Stream, ReasonNoRoute)
		}
	case end.Reset:
		s.end(eventReset, s.resetReason(&end))
	case s.state.established() && s.keys.open != nil:
		s.receiveFin(now, &end)
	}
}

// resetReason returns the reason for a peer's RST. It is never ReasonNone: an RST is not authenticated end to end, so a
// relay could otherwise truncate a stream undetected.
func (s *Stream) resetReason(end *wire.StreamClose) Reason {
	reason := Reason(end.Reason)
	if reason == ReasonNone {
		return ReasonFailed
	}

	if s.state.established() {
		switch reason {
		case ReasonNoRoute, ReasonRefused, ReasonBusy, ReasonSyncing, ReasonKind: // the peer treated our keepalive as a new stream
			return ReasonForgotten
		}
	}

	return reason
}

// receiveReset handles an RST from a relay. It only triggers rerouting, since a relay cannot close a stream.
func (m *Mux) receiveReset(now clock.Instant, d *Datagram, end *wire.StreamClose) bool {
	if d.Header.Nonce != low(m.options.Self) || m.streams[streamKey{d.Header.Sender, end.Stream}] != nil {
		return false
	}

	at := slices.IndexFunc(m.list, func(s *Stream) bool {
		relayedBySender := s.via == d.Header.Sender && s.peer != s.via
		return s.id == end.Stream && s.initiator && relayedBySender
	})
	if at < 0 {
		return false
	}

	s := m.list[at]
	if s.state == Opening {
		s.via, s.refusal = 0, Reason(end.Reason)
		s.refusals++
		if s.refusals <= refusalsQuick { // try the first few alternatives quickly
			s.tries--
			s.openDue = now.Add(refusalDelay)
		}
	} else {
		s.suspect(now)
	}

	return true
}

func (m *Mux) receiveAck(now clock.Instant, d *Datagram) {
	ack, err := wire.ParseStreamAck(d.Payload)
	if err != nil {
		m.stats.Malformed++
		return
	}

	s := m.find(now, d, ack.Stream)
	if s == nil {
		return
	}

	key := extension(ack.Extensions, wire.ExtensionKey)
	if key != nil && ack.Sequence == 0 {
		s.accepted(now, &ack, key)
		return
	}

	if s.state.established() && s.keys.seal != nil {
		// An older acknowledgment is delayed or comes from another incarnation of the peer.
		if ack.Sequence+1 >= s.out.una {
			s.heardNow(now)
		}
		s.receiveAck(now, &ack)
	}
}

// accepted handles STREAM_ACK 0, which completes the handshake.
func (s *Stream) accepted(now clock.Instant, ack *wire.StreamAck, key []byte) {
	chosen := extension(ack.Extensions, wire.ExtensionCipher)
	cipherWasOffered := len(chosen) == 1 && chosen[0]&^s.keys.offered == 0
	if !s.initiator || len(key) != publicSize || !cipherWasOffered {
		s.mux.stats.Malformed++
		return
	}

	if s.state != Opening {
		switch {
		case !s.state.established():
		case [publicSize]byte(key) == s.keys.other:
			s.heardNow(now)
			s.improved(now)
		default: // a new key means that the peer restarted and lost the stream
			s.Reset(ReasonForgotten)
		}

		return
	}

	copy(s.keys.other[:], key)
	s.keys.chosen = chosen[0]
	if s.agree() != nil {
		s.Reset(ReasonProtocol)
		return
	}
	if s.tries == 1 {
		s.control.observeRTT(now, now.Sub(s.openSent))
	}

	s.heardNow(now)
	s.improveBackoff, s.improveAt = improveInterval, now.Add(improveInterval)
	s.reason = ReasonNone
	s.out.limit = max(s.out.limit, min(ack.Credit, WindowMax))
	s.move(eventAccept)
	if s.out.finished {
		s.move(eventFinish)
	}

	s.raise(pendingAccepted)
	s.mux.kick()
}

func (m *Mux) receiveOpen(now clock.Instant, d *Datagram) {
	open, err := wire.ParseStreamOpen(d.Payload)
	if err != nil {
		m.stats.Malformed++
		return
	}
	if open.Target != m.options.Self {
		m.relayOpen(now, d, &open)
		return
	}

	source := d.Header.Sender
	key := extension(open.Extensions, wire.ExtensionKey)
	hops := extension(open.Extensions, wire.ExtensionHops)
	offered := extension(open.Extensions, wire.ExtensionCipher)
	wrongSide := (open.Stream>>31 != 0) != (source > open.Target)
	validKeyExchange := len(key) == publicSize && len(offered) == 1

	validHops := len(hops) == 1 && hops[0] <= HopsMax
	if !validKeyExchange || !validHops || wrongSide {
		m.stats.Malformed++
		m.sendReset(d.Hop, source, open.Stream, ReasonProtocol)
		return
	}

	if s := m.streams[streamKey{source, open.Stream}]; s != nil {
		if s.initiator || s.keys.other != [publicSize]byte(key) {
			// The peer restarted and reused the stream ID.
			s.end(eventReset, ReasonNoRoute)
		} else {
			s.via = d.Hop // authenticated and not a replay
			s.heardNow(now)
			s.greet = s.state != Incoming
			m.kick()
			return
		}
	}

	for i := range m.tombstones {
		t := &m.tombstones[i]
		if t.key == (streamKey{source, open.Stream}) && t.other == [publicSize]byte(key) && !t.until.Reached(now) {
			return // late or replayed; the stream is closed
		}
	}

	if reason := m.admit(now, source, d); reason != ReasonNone {
		m.stats.Refused++
		m.sendReset(d.Hop, source, open.Stream, reason)
		return
	}

	s := &Stream{
		mux: m, peer: source, id: open.Stream, kind: open.Type, class: classOf(open.Type),
		name: slices.Clone(open.Name), grant: slices.Clone(extension(open.Extensions, wire.ExtensionGrant)),
		state: Incoming, via: d.Hop, heard: now, expires: now.Add(acceptLimit),
	}

	copy(s.keys.other[:], key)
	s.keys.offered = offered[0]
	s.out.init()
	s.in.init()
	s.control.init(m.options.Random.IntN(len(cycle)))
	m.add(s)
	m.arrivals = append(m.arrivals, s)
}

// admit returns the reason to reject a new stream, or ReasonNone.
func (m *Mux) admit(now clock.Instant, source wire.CellID, d *Datagram) Reason {
	m.accepts = min(m.accepts+acceptRate*now.Sub(m.acceptsAt).Seconds(), acceptBurst)
	m.acceptsAt = now
	fromMembers := m.options.Member == nil || (m.options.Member(source) && m.options.Member(d.Hop))
	if !fromMembers || !d.Validated {
		return ReasonRefused
	}

	theirs := 0
	for _, s := range m.list {
		if s.peer == source && !s.initiator {
			theirs++
		}
	}

	if m.accepts < 1 || len(m.list) >= m.options.StreamsMax || theirs >= PeerStreamsMax {
		return ReasonBusy
	}

	m.accepts--
	return ReasonNone
}

// receiveRequest validates a VOL_REPL_REQ. The service reads the actual request from the stream.
func (m *Mux) receiveRequest(now clock.Instant, d *Datagram) {
	if _, err := wire.ParseVolumeRequest(d.Payload); err != nil {
		m.stats.Malformed++
		return
	}
	if s := m.find(now, d, d.Header.Nonce); s != nil && s.state.established() {
		s.heardNow(now)
	}
}
