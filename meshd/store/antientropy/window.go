package antientropy

import (
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
)

// kind identifies the response that a message is waiting for.
type kind uint8

const (
	kindFree    kind = iota
	kindBegin        // waits for the peer's BEGIN
	kindEnd          // waits for the peer's END
	kindDescend      // waits for a response to each range in payload
	kindAsk          // waits for an ack
	kindVector       // waits for an ack
	kindState        // waits for an ack
	kindAnswer       // an ack, which releases our ack of the stale frame
)

var kindTypes = [...]wire.Type{kindBegin: wire.TypeAEBegin, kindEnd: wire.TypeAEEnd,
	kindDescend: wire.TypeAEMerkleReq, kindAsk: wire.TypeAEMerkleReq, kindVector: wire.TypeAEVector,
	kindState: wire.TypeAEState, kindAnswer: wire.TypeAEState}

// outstanding is a message that was sent and has not been answered.
type outstanding struct {
	kind     kind
	attempts uint8
	nonce    uint32
	due      clock.Instant // time of the next attempt
	sent     clock.Instant // time of the last attempt
	payload  []byte        // capacity kept for the next message
	// For kindAnswer, the frame to acknowledge afterwards.
	ackNonce uint32
	ackHash  uint64
}

// window holds a session's unanswered messages. Stale answers have separate slots, so there is always one for each of
// the peer's frames.
type window struct {
	frames      [slotsMax]outstanding
	answers     [slotsMax]outstanding
	used        int // frame slots in use
	answersUsed int // answer slots in use

	credit   time.Duration // rate limit credit
	creditAt clock.Instant
	smoothed time.Duration // smoothed RTT, or 0 if not measured
	variance time.Duration
	nonce    uint32 // last nonce used
}

// reset empties the window. now is when the session starts, with a full burst to spend.
func (w *window) reset(now clock.Instant, nonce uint32) {
	for i := range w.frames {
		w.frames[i].kind = kindFree
		w.answers[i].kind = kindFree
	}
	w.used, w.answersUsed = 0, 0
	w.credit, w.creditAt = steadyBurst, now
	w.smoothed, w.variance = 0, 0
	w.nonce = nonce
}

// take returns a free slot, or nil.
func (w *window) take(k kind) *outstanding {
	places, used := &w.frames, &w.used
	if k == kindAnswer {
		places, used = &w.answers, &w.answersUsed
	}
	if *used == slotsMax {
		return nil
	}

	for i := range places {
		if o := &places[i]; o.kind == kindFree {
			*used++
			w.nonce++
			if o.payload == nil {
				o.payload = make([]byte, 0, wire.SealedPayloadMax)
			}
			*o = outstanding{kind: k, nonce: w.nonce, payload: o.payload[:0]}
			return o
		}
	}

	panic("antientropy: inconsistent count of requests in flight")
}

func (w *window) free(o *outstanding) {
	if o.kind == kindAnswer {
		w.answersUsed--
	} else {
		w.used--
	}
	o.kind = kindFree
}

// find returns the message with a nonce.
func (w *window) find(nonce uint32) (*outstanding, bool) {
	for i := range w.frames {
		if o := &w.frames[i]; o.kind != kindFree && o.nonce == nonce {
			return o, true
		}
	}

	if w.answersUsed == 0 {
		return nil, false
	}

	for i := range w.answers {
		if o := &w.answers[i]; o.kind != kindFree && o.nonce == nonce {
			return o, true
		}
	}

	return nil, false
}

// isAnswering reports whether a stale answer to the peer's frame is in flight.
func (w *window) isAnswering(nonce uint32) bool {
	for i := range w.answers {
		if o := &w.answers[i]; o.kind == kindAnswer && o.ackNonce == nonce {
			return true
		}
	}
	return false
}

// refill adds credit for the time since the last call.
func (w *window) refill(now clock.Instant, burst time.Duration) {
	if now > w.creditAt {
		w.credit += now.Sub(w.creditAt)
		w.creditAt = now
	}
	w.credit = min(w.credit, burst)
}

// measure updates the RTT estimate from a message that was not retransmitted, with TCP's weights.
func (w *window) measure(now clock.Instant, o *outstanding) {
	if o.attempts != 1 {
		return
	}

	sample := now.Sub(o.sent)
	if w.smoothed == 0 { // the first sample; the estimate stays above 0, which means "not measured"
		w.smoothed, w.variance = max(sample, 1), sample/2
		return
	}

	difference := w.smoothed - sample
	if difference < 0 {
		difference = -difference
	}

	w.variance += (difference - w.variance) / 4
	w.smoothed = max(w.smoothed+(sample-w.smoothed)/8, 1)
}

// timeout returns the retransmission timeout after the given number of attempts.
func (w *window) timeout(attempts uint8) time.Duration {
	wait := retryInitial
	if w.smoothed > 0 {
		wait = max(w.smoothed+4*w.variance, retryMin)
	}
	return min(wait<<min(attempts-1, 6), retryMax)
}

// next returns the earliest time at which an unanswered message is due again.
func (w *window) next() clock.Instant {
	next := clock.Never
	for i := range w.frames {
		if w.used > 0 && w.frames[i].kind != kindFree {
			next = clock.Earliest(next, w.frames[i].due)
		}
		if w.answersUsed > 0 && w.answers[i].kind != kindFree {
			next = clock.Earliest(next, w.answers[i].due)
		}
	}

	return next
}
