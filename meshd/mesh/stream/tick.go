package stream

import (
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
)

// Tick runs timers and sends acknowledgments and data, interactive streams first.
func (m *Mux) Tick(now clock.Instant) {
	m.now, m.kicked, m.stale = now, false, true
	m.deliver()
	for i := len(m.list) - 1; i >= 0; i-- { // backwards, because a closing stream removes itself
		m.list[i].timers(now)
	}

	m.relays.expire(now)
	for _, s := range m.list {
		if s.greet {
			s.sendAccept()
		}

		delayedAckDue := s.in.ackAt != 0 && s.in.ackAt.Reached(now)
		if s.in.ackNow || delayedAckDue {
			if s.state.established() && s.keys.open != nil {
				s.sendAck()
			}
		}
	}

	if m.starved && m.pool.available() > slabChunks {
		m.starved = false
		for _, s := range m.list {
			switch {
			case !s.wantWrite || !s.out.room():
			case m.share(s):
				s.raise(pendingWritable)
			default:
				m.starved = true
			}
		}
	}

	m.deliver()
	m.transmit(now)
	m.deliver()
}

// transmit sends by priority class, and round-robin within a class.
func (m *Mux) transmit(now clock.Instant) {
	budget := tickBudget
	for from := 0; from < len(m.list) && budget > 0; {
		class := m.list[from].class
		to := from
		for to < len(m.list) && m.list[to].class == class {
			to++
		}

		group := m.list[from:to]
		m.turnFrom[class]++
		for busy := true; busy && budget > 0; {
			busy = false
			for i := range group {
				s := group[(i+m.turnFrom[class])%len(group)]
				sent := s.transmit(now, min(turn, budget))
				budget -= sent
				busy = busy || sent == turn
			}
		}

		from = to
	}

	if budget == 0 {
		m.kick()
	}
}

// Deadline returns when Tick has something to do next.
func (m *Mux) Deadline() clock.Instant {
	if m.kicked || len(m.events) > 0 || len(m.arrivals) > 0 {
		return m.now
	}

	if m.stale {
		m.stale = false
		m.cached = m.relays.deadline()
		for _, s := range m.list {
			m.cached = clock.Earliest(m.cached, s.deadline())
		}
	}

	return m.cached
}

func (s *Stream) deadline() clock.Instant {
	switch {
	case s.pair != nil:
		return clock.Never
	case s.state == Opening:
		return s.openDue
	case s.state == Incoming:
		return s.expires
	case s.greet || s.in.ackNow:
		return s.mux.now
	}

	next := s.heard.Add(idleMax)
	if s.initiator {
		next = min(s.keepDue(), s.improveAt)
	}

	earlier := func(at clock.Instant) {
		if at != 0 {
			next = min(next, at)
		}
	}

	earlier(s.in.ackAt)
	earlier(s.out.lossAt)
	earlier(s.out.persistAt)
	earlier(s.retransmitAt())
	if s.keys.seal != nil && s.out.choose(s.control.allowed()) != 0 {
		next = min(next, max(s.control.nextSend, s.mux.now))
	}

	return next
}

// timers runs a stream's timers. It sends no new data.
func (s *Stream) timers(now clock.Instant) {
	switch {
	case s.pair != nil:
	case s.state == Opening:
		if s.openDue.Reached(now) {
			s.tryOpen(now)
		}
	case s.state == Incoming:
		if s.expires.Reached(now) {
			s.Reject(ReasonTimeout)
		}
	case s.state == Closed:
	default:
		s.outTimers(now)
		if s.state == Closed {
			return
		}

		if s.initiator {
			s.improve(now)
			s.keep(now)
		} else if s.heard.Add(idleMax).Reached(now) {
			s.end(eventTimeout, ReasonTimeout)
		}
	}
}

// tryOpen sends STREAM_OPEN, changing route on every second attempt.
func (s *Stream) tryOpen(now clock.Instant) {
	if s.tries >= openTries {
		if s.refusal == ReasonNone {
			s.refusal = ReasonTimeout
		}
		s.end(eventTimeout, s.refusal)
		return
	}

	if s.via == 0 || s.tries >= 2 {
		s.via = s.mux.options.Route(s.peer, s.route)
		s.route++
	}

	s.tries++
	interval := min(openInterval<<(s.tries-1), rtoMax)
	if s.via == 0 {
		s.openDue, s.refusal = now.Add(interval), ReasonNoRoute
		return
	}

	s.openDue = now.Add(interval)
	s.sendOpen(now)
}

func (s *Stream) sendOpen(now clock.Instant) {
	m := s.mux
	s.openSent = now
	ext := wire.AppendExtension(m.extension[:0], wire.ExtensionHops, []byte{0})
	ext = wire.AppendExtension(ext, wire.ExtensionKey, s.keys.public[:])
	if s.grant != nil {
		ext = wire.AppendExtension(ext, wire.ExtensionGrant, s.grant)
	}

	ext = wire.AppendExtension(ext, wire.ExtensionCipher, []byte{s.keys.offered})
	m.send(s, wire.TypeStreamOpen, wire.AppendStreamOpen(m.payload[:0], wire.StreamOpen{
		Stream: s.id, Target: s.peer, Type: s.kind, Name: s.name, Extensions: ext,
	}))
}

// sendAccept sends STREAM_ACK 0 with this end's key.
func (s *Stream) sendAccept() {
	m := s.mux
	s.greet = false
	s.in.limit = max(s.credit(), s.in.cum)
	ext := wire.AppendExtension(m.extension[:0], wire.ExtensionKey, s.keys.public[:])
	ext = wire.AppendExtension(ext, wire.ExtensionCipher, []byte{s.keys.chosen})
	m.send(s, wire.TypeStreamAck, wire.AppendStreamAck(m.payload[:0], wire.StreamAck{
		Stream: s.id, Credit: s.in.limit - s.in.cum, Extensions: ext,
	}))
}

// keepDue returns the time of the initiator's next keepalive.
func (s *Stream) keepDue() clock.Instant {
	if s.tries > 0 {
		return s.openSent.Add(probeInterval)
	}
	return s.heard.Add(keepInterval)
}

// keep sends keepalives on an idle stream. They refresh relay entries and trigger rerouting if a relay fails.
func (s *Stream) keep(now clock.Instant) {
	if !s.keepDue().Reached(now) {
		return
	}

	// A relay replaces a dead next hop only once it suspects that cell, which can take longer than the probes.
	if s.tries >= probesMax && now.Sub(s.heard) > s.ackTimeout() {
		s.end(eventTimeout, ReasonTimeout)
		return
	}
	s.probe(now)
}

func (s *Stream) probe(now clock.Instant) {
	s.candidate = 0
	if s.improvedAt != 0 && now.Sub(s.improvedAt) < improveProof {
		s.improvedAt = 0
		s.improveLater(now)
	}

	if s.tries > 0 && s.tries%2 == 0 {
		if via := s.mux.options.Route(s.peer, s.route); via != 0 {
			if via != s.via {
				s.mux.stats.Rerouted++
			}
			s.via = via
		}
		s.route++
	}

	s.tries++
	s.sendOpen(now)
}

// improve periodically sends STREAM_OPEN along a better route and switches to it if the peer responds. A relayed stream
// thus becomes direct when it can.
func (s *Stream) improve(now clock.Instant) {
	if !s.improveAt.Reached(now) {
		return
	}

	if s.candidate != 0 { // no response, but the peer may have switched to the broken route
		s.candidate = 0
		s.improveLater(now)
		s.sendOpen(now)
		return
	}

	if s.improvedAt != 0 && now.Sub(s.improvedAt) >= improveProof {
		s.improvedAt, s.improveBackoff = 0, improveInterval
	}

	s.improveAt = now.Add(s.improveBackoff)
	best, former := s.mux.options.Route(s.peer, 0), s.via
	if s.tries > 0 || best == 0 || best == former {
		return
	}

	s.candidate, s.via = best, best
	s.sendOpen(now)
	s.via = former
	s.improveAt = now.Add(probeInterval)
}

// improved adopts the candidate route when the peer responds.
func (s *Stream) improved(now clock.Instant) {
	if s.candidate != 0 {
		s.via, s.candidate = s.candidate, 0
		s.improvedAt, s.improveAt = now, now.Add(s.improveBackoff)
		s.mux.stats.Improved++
	}
}

// improveLater backs off after a failed route change.
func (s *Stream) improveLater(now clock.Instant) {
	s.improveBackoff = min(2*s.improveBackoff, improveBackoffMax)
	s.improveAt = now.Add(s.improveBackoff)
}

// suspect makes the initiator send a keepalive immediately.
func (s *Stream) suspect(now clock.Instant) {
	if s.initiator && s.tries == 0 && s.state.established() {
		s.probe(now)
	}
}
