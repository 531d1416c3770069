package cell

import (
	"slices"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
)

// lateGossipMax bounds the delayed messages. Further ones are lost, which anti-entropy repairs.
const lateGossipMax = 4096

// sender sends one message. The payload is valid during the call.
type sender func(to wire.CellID, t wire.Type, nonce uint32, payload []byte)

// lateGossip implements Timing.GossipDelay, with which tests turn rare races into certain ones.
type lateGossip struct {
	queue []lateMessage // oldest first
}

type lateMessage struct {
	due     clock.Instant
	to      wire.CellID
	kind    wire.Type
	nonce   uint32
	payload []byte
}

// delayed returns a sender whose messages leave in the first tick after the delay. Without a delay, it returns send.
func (l *lateGossip) delayed(send sender, delay time.Duration, now func() clock.Instant) sender {
	if delay <= 0 {
		return send
	}

	return func(to wire.CellID, t wire.Type, nonce uint32, payload []byte) {
		if len(l.queue) < lateGossipMax {
			l.queue = append(l.queue, lateMessage{now().Add(delay), to, t, nonce, slices.Clone(payload)})
		}
	}
}

func (l *lateGossip) tick(now clock.Instant, send sender) {
	for l.deadline().Reached(now) {
		m := l.queue[0]
		l.queue = l.queue[1:]
		send(m.to, m.kind, m.nonce, m.payload)
	}
}

func (l *lateGossip) deadline() clock.Instant {
	if len(l.queue) == 0 {
		return clock.Never
	}
	return l.queue[0].due
}
