package stream

import (
	"time"

	"colloid.net/internal/ratelimit"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
)

// Relay limits.
const (
	// HopsMax is how many relays a stream may pass.
	HopsMax = 8
	// RelaysMax bounds the streams that a cell relays, RelaysPerSource those of one originator.
	RelaysMax       = 256
	RelaysPerSource = 8
	relayHalfOpen   = 5 * time.Second
	relayIdle       = 30 * time.Second
	relayClosing    = 5 * time.Second
	// relayFresh is how long an entry resists being replaced by the same stream from another direction.
	relayFresh = time.Second
)

// RelayLimits limits the streams relayed for other cells. Zero fields select the defaults.
type RelayLimits struct {
	Streams         int // RelaysMax; negative: none
	BytesPerSecond  int // total; default 64 MiB
	StreamPerSecond int // bytes per stream; default 32 MiB
}

// relayed is the routing entry of a relayed stream. The relay stores none of its data (STREAM-5).
type relayed struct {
	id             uint32
	source, target wire.CellID
	previous, next wire.CellID // hops towards either end
	opened, heard  clock.Instant
	answeredAt     clock.Instant // last datagram of the target, 0 = none yet
	sourceFin      bool
	targetFin      bool
	bucket         ratelimit.Bucket
}

// byteRate allows bursts of a sixteenth of a second.
func byteRate(perSecond int) ratelimit.Rate { return ratelimit.PerSecond(perSecond, perSecond/16) }

type relayTable struct {
	limits  RelayLimits
	entries []relayed
	bucket  ratelimit.Bucket
	due     clock.Instant
}

func (t *relayTable) init(limits RelayLimits) {
	if limits.Streams == 0 {
		limits.Streams = RelaysMax
	}
	if limits.BytesPerSecond == 0 {
		limits.BytesPerSecond = 64 << 20
	}
	if limits.StreamPerSecond == 0 {
		limits.StreamPerSecond = 32 << 20
	}

	t.limits, t.due = limits, clock.Never
}

// Relays returns how many streams pass through this cell.
func (m *Mux) Relays() int { return len(m.relays.entries) }

func (e *relayed) until() clock.Instant {
	switch {
	case e.answeredAt == 0:
		return e.opened.Add(relayHalfOpen)
	case e.sourceFin && e.targetFin:
		return e.heard.Add(relayClosing)
	}
	return e.heard.Add(relayIdle)
}

func (t *relayTable) deadline() clock.Instant { return t.due }

// expire removes expired entries, once per second.
func (t *relayTable) expire(now clock.Instant) {
	if !t.due.Reached(now) {
		return
	}

	kept := t.entries[:0]
	for i := range t.entries {
		if e := &t.entries[i]; !e.until().Reached(now) {
			kept = append(kept, *e)
		}
	}

	t.entries = kept
	t.due = clock.Never
	if len(kept) > 0 {
		t.due = now.Add(time.Second)
	}
}

func (t *relayTable) remove(e *relayed) {
	last := len(t.entries) - 1
	*e = t.entries[last]
	t.entries = t.entries[:last]
}

// find returns the relay entry for a datagram from either end. If the datagram names no destination, the match must be
// unique.
func (t *relayTable) find(id uint32, sender wire.CellID, destination uint32, named bool) *relayed {
	var found *relayed
	for i := range t.entries {
		e := &t.entries[i]
		if e.id != id {
			continue
		}

		var far wire.CellID
		switch sender {
		case e.source:
			far = e.target
		case e.target:
			far = e.source
		default:
			continue
		}

		if named && low(far) == destination {
			return e
		}

		if !named {
			if found != nil {
				return nil
			}
			found = e
		}
	}

	return found
}

// relay forwards a datagram and reports whether it matched a relayed stream.
func (m *Mux) relay(now clock.Instant, d *Datagram, id uint32) bool {
	named := d.Header.Type < wire.TypeVolumeRequest
	e := m.relays.find(id, d.Header.Sender, d.Header.Nonce, named)
	if e == nil {
		return false
	}

	e.heard = now
	fromSource := d.Header.Sender == e.source
	if !fromSource {
		e.answeredAt = now
	}

	size := wire.HeaderSize + len(d.Payload) + wire.TrailerSize
	if !e.bucket.Take(int64(now), byteRate(m.relays.limits.StreamPerSecond), size) ||
		!m.relays.bucket.Take(int64(now), byteRate(m.relays.limits.BytesPerSecond), size) {
		m.stats.RelayLimited++
		return true
	}

	to := e.previous
	if fromSource {
		to = e.next
	}

	m.stats.Relayed++
	m.stats.RelayedBytes += uint64(size)
	m.options.Forward(to, d.Header, d.Payload)
	if d.Header.Type == wire.TypeStreamClose || d.Header.Type == wire.TypeVolumeDone {
		m.relayClose(e, d, fromSource)
	}

	return true
}

// relayClose updates an entry after relaying a CLOSE.
func (m *Mux) relayClose(e *relayed, d *Datagram, fromSource bool) {
	end, err := wire.ParseStreamClose(d.Payload)
	switch {
	case err != nil:
	case end.Reset:
		m.relays.remove(e)
	case fromSource:
		e.sourceFin = true
	default:
		e.targetFin = true
	}
}

// relayReset passes the next relay's refusal back towards the source, which its nonce identifies.
func (m *Mux) relayReset(d *Datagram, end *wire.StreamClose) bool {
	for i := range m.relays.entries {
		e := &m.relays.entries[i]
		sameStream := e.id == end.Stream && low(e.source) == d.Header.Nonce
		fromNextRelay := e.next == d.Header.Sender && e.target != d.Header.Sender
		if sameStream && fromNextRelay {
			m.sendReset(e.previous, e.source, e.id, Reason(end.Reason))
			m.relays.remove(e)
			return true
		}
	}

	return false
}

// relayOpen admits a relayed stream and forwards its STREAM_OPEN.
func (m *Mux) relayOpen(now clock.Instant, d *Datagram, open *wire.StreamOpen) {
	e, reason := m.admitRelay(now, d, open)
	if reason != ReasonNone {
		m.stats.RelayRefused++
		m.sendReset(d.Hop, d.Header.Sender, open.Stream, reason)
		return
	}

	hops := extension(open.Extensions, wire.ExtensionHops)[0] + 1
	ext := append(m.extension[:0], open.Extensions...)
	ext[2] = hops // ExtensionHops sorts first
	m.stats.Relayed++
	m.options.Forward(e.next, d.Header, wire.AppendStreamOpen(m.payload[:0], wire.StreamOpen{
		Stream: e.id, Target: e.target, Type: open.Type, Name: open.Name, Extensions: ext,
	}))
}

// admitRelay finds or creates a stream's relay entry.
func (m *Mux) admitRelay(now clock.Instant, d *Datagram, open *wire.StreamOpen) (*relayed, Reason) {
	source, target, self := d.Header.Sender, open.Target, m.options.Self
	o, t := &m.options, &m.relays
	hops := extension(open.Extensions, wire.ExtensionHops)
	hopsFirst := len(hops) == 1 && open.Extensions[0] == wire.ExtensionHops

	switch {
	case o.NextHop == nil || o.Member == nil || t.limits.Streams < 0:
		return nil, ReasonRefused
	case source == self || target == source || !hopsFirst:
		return nil, ReasonProtocol
	case !o.Member(source) || !o.Member(target) || !o.Member(d.Hop):
		return nil, ReasonRefused
	case !d.Validated:
		return nil, ReasonRefused
	case hops[0] >= HopsMax:
		m.stats.RelayHopsMax++
		return nil, ReasonHops
	case d.Hop != source && !m.closer(target, self, d.Hop):
		m.stats.RelayLoops++ // the previous relay should not have chosen this cell
		return nil, ReasonLoop
	}

	if e := t.find(open.Stream, source, low(target), true); e != nil && e.source == source && e.target == target {
		if e.previous == d.Hop {
			if now.Sub(max(e.opened, e.answeredAt)) >= relayFresh { // the source is retrying because it got no response
				if next := m.chooseNext(d, target); next != 0 {
					e.next = next
				}
			}
			e.heard = now
			return e, ReasonNone
		}

		if now.Sub(e.heard) < relayFresh {
			m.stats.RelayLoops++
			return nil, ReasonLoop
		}

		t.remove(e)
	} else if e != nil || t.find(open.Stream, target, low(source), true) != nil {
		return nil, ReasonBusy // it would be indistinguishable from an existing stream
	}

	if !m.hasRelayCapacity(source, open) {
		return nil, ReasonBusy
	}

	next := m.chooseNext(d, target)
	if next == 0 {
		return nil, ReasonNoRoute
	}

	t.entries = append(t.entries, relayed{
		id: open.Stream, source: source, target: target, previous: d.Hop, next: next, opened: now, heard: now,
	})
	t.due = min(t.due, now.Add(time.Second))
	m.options.Send(d.Hop, wire.TypeRelayOffer, low(source), wire.AppendRelayOffer(m.payload[:0],
		wire.RelayOffer{Stream: open.Stream, Source: source, Target: target}))
	return &t.entries[len(t.entries)-1], ReasonNone
}

// chooseNext returns a next hop that satisfies closer, or 0.
func (m *Mux) chooseNext(d *Datagram, target wire.CellID) wire.CellID {
	source, self := d.Header.Sender, m.options.Self
	next := m.options.NextHop(target, source, d.Hop)
	if turnsBack := next == source || next == d.Hop || next == self; turnsBack {
		return 0
	}
	if next != 0 && !m.closer(target, next, self) {
		return 0
	}

	return next
}

// closer prevents routing loops: the next hop must be the target, one of its home relays, or strictly closer to it by
// XOR than chooser.
func (m *Mux) closer(target, next, chooser wire.CellID) bool {
	if next == target || next^target < chooser^target {
		return true
	}
	return m.options.Home != nil && m.options.Home(target, next)
}

// hasRelayCapacity checks the per-source and total limits on relayed streams. The last quarter is kept for volumes and
// for exec with a grant.
func (m *Mux) hasRelayCapacity(source wire.CellID, open *wire.StreamOpen) bool {
	t := &m.relays
	ofSource := 0
	for i := range t.entries {
		if t.entries[i].source == source {
			ofSource++
		}
	}

	reserved := t.limits.Streams / 4
	grantedExec := open.Type == wire.StreamExec && extension(open.Extensions, wire.ExtensionGrant) != nil
	if open.Type == wire.StreamVolume || grantedExec {
		reserved = 0
	}

	return ofSource < RelaysPerSource && len(t.entries) < t.limits.Streams-reserved
}
