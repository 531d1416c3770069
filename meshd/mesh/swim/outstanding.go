package swim

import (
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/overlay"
	"colloid.net/meshd/mesh/wire"
)

// kind is the purpose of a request.
type kind uint8

const (
	kindScheduled kind = iota // scheduled PING
	kindRound                 // PING of a full round
	kindDead                  // PING to a DEAD cell
	kindRequest               // PING_REQ to a helper
	kindRelay                 // PING on behalf of another cell
)

// question is an outstanding request.
type question struct {
	cell  wire.CellID // expected responder; 0 once answered
	about wire.CellID // target of a PING_REQ
	nonce uint32
	kind  kind
	sent  clock.Instant
}

// outstanding is a ring of requests in send order. Entries expire lazily after nonceLifetime, and the oldest is
// overwritten when it is full.
type outstanding struct {
	ring  []question
	start int
	count int
}

func (o *outstanding) add(q question) {
	if o.count == len(o.ring) {
		o.start = (o.start + 1) % len(o.ring)
		o.count--
	}
	o.ring[(o.start+o.count)%len(o.ring)] = q
	o.count++
}

// take removes and returns the request that matches cell and nonce, so that a response counts only once.
func (o *outstanding) take(now clock.Instant, cell wire.CellID, nonce uint32) (question, bool) {
	// Drop the oldest requests while they are answered or expired.
	for o.count > 0 && (o.ring[o.start].cell == 0 || now.Sub(o.ring[o.start].sent) > nonceLifetime) {
		o.start = (o.start + 1) % len(o.ring)
		o.count--
	}

	for i := o.count - 1; i >= 0; i-- {
		q := &o.ring[(o.start+i)%len(o.ring)]
		if q.cell == cell && q.nonce == nonce {
			found := *q
			q.cell = 0
			return found, true
		}
	}

	return question{}, false
}

// await records that m owes a response, so that Silent reports m once the response is overdue. Expired requests do not
// count.
func await(now clock.Instant, m *overlay.Member) {
	if m.Awaited == 0 || now.Sub(m.Asked) > nonceLifetime {
		m.Awaited = now
	}
	m.Asked = now
}

// recordResponse records that m has responded and owes nothing more.
func recordResponse(now clock.Instant, m *overlay.Member) { m.Answered, m.Awaited = now, 0 }

// ping sends a PING and records its nonce. The payload is the member's observed address, if recent.
func (d *Detector) ping(now clock.Instant, m *overlay.Member, k kind) (nonce uint32) {
	nonce = d.options.Nonce()
	d.outstanding.add(question{cell: m.ID, nonce: nonce, sent: now, kind: k})
	await(now, m)
	source := m.Source
	if m.SourceHeard == 0 || now.Sub(m.SourceHeard) > observationLifetime {
		source = unknownAddress
	}

	d.options.Send(m.ID, wire.TypePing, nonce, wire.AppendPing(d.payload[:0], source))
	return nonce
}
