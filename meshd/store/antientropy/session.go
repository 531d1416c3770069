package antientropy

import (
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/crdt"
)

// session is one exchange with one peer.
type session struct {
	active    bool
	initiator bool
	bootstrap bool // started locally as a bootstrap session, or replaced one; Abandon spares it
	fast      bool
	sent      int  // tracked messages, without retransmissions
	begun     bool // the peer's BEGIN has arrived
	peerEnded bool // responder: the initiator's END is here
	peer      wire.CellID
	nonce     uint32 // identifies the session in BEGIN and END

	peerAuthoritative bool // see Result.Authoritative

	started  clock.Instant
	heard    clock.Instant
	replied  clock.Instant // responder: last BEGIN sent
	deadline clock.Instant

	view   *crdt.View
	window window
	begin  []byte // our BEGIN, which a responder retransmits

	// Our vector as of BEGIN with its send progress, and the part of the peer's received so far.
	ownVector     []byte
	ownVectorSent int // dots sent, including those in BEGIN
	vector        []byte
	vectorSize    int // dots in total, -1 = not known yet

	// Leaves to send, leaves sent, and the position of the next frame.
	wanted, done crdt.LeafSet
	cursor       cursor

	// Initiator: ranges to compare (a stack) and leaves to ask for.
	descents []wire.MerkleRange
	asks     crdt.LeafSet
}

// cursor is the position after the last register sent from a leaf.
type cursor struct {
	leaf        int // -1 if no leaf is in progress
	hash        uint64
	name        [wire.NameMax]byte
	nameLength  int
	fragment    int    // frames already sent of the next register
	fingerprint uint64 // that register's fingerprint at the time
}

// open starts a session in a free slot. The caller freezes a view if needed.
func (a *Sessions) open(s *session, now clock.Instant, peer wire.CellID, initiator bool, nonce uint32) {
	s.active, s.initiator, s.bootstrap, s.fast = true, initiator, false, false
	s.begun, s.peerEnded = false, false
	s.peer, s.nonce = peer, nonce
	s.sent = 0
	s.started, s.heard, s.deadline, s.replied = now, now, clock.Never, 0
	s.window.reset(now, a.Random.Uint32())
	s.vector, s.vectorSize = s.vector[:0], -1
	s.wanted.Reset()
	s.done.Reset()
	s.asks.Reset()
	s.cursor = cursor{leaf: -1}
	s.descents = s.descents[:0]
	a.stats.Started++
	a.forgetWaiting(peer)
}

// idleTimeout returns how long the peer may be silent. It is shorter for a responder that has received only the BEGIN,
// whose sender has probably given up.
func (s *session) idleTimeout() time.Duration {
	if !s.initiator && s.heard == s.started {
		return answeredSilenceMax
	}
	return silenceMax
}

func (a *Sessions) close(s *session) {
	s.active = false
	if s.view != nil {
		s.view.Release()
		s.view = nil
	}
}

func (a *Sessions) fail(s *session) {
	a.close(s)
	a.stats.Failed++
}

// complete finishes a session and advances the stability vector to the peer's.
func (a *Sessions) complete(now clock.Instant, s *session) {
	if s.hasPeerVector() {
		a.Store.RaiseStable(s.vector)
	}

	result := Result{
		Peer: s.peer, Bootstrap: s.bootstrap, Authoritative: s.peerAuthoritative, Initiated: s.initiator, Started: s.started,
	}
	a.closed[a.closedAt] = ending{s.peer, s.nonce}
	a.closedAt = (a.closedAt + 1) % closedMax
	a.close(s)
	a.stats.Completed++
	a.Completed(now, result)
}

// cost returns the rate limit cost of one message and the maximum burst.
func (s *session) cost() (messageCost, burst time.Duration) {
	if s.fast {
		return fastCost, fastBurst
	}
	return steadyCost, steadyBurst
}

// advance continues the session with peer after a message arrived.
func (a *Sessions) advance(now clock.Instant, peer wire.CellID) {
	if s := a.find(peer); s != nil {
		a.work(now, s)
	}
}

// work sends due messages, closes the session if it is finished, and sets its deadline.
func (a *Sessions) work(now clock.Instant, s *session) {
	if now.Sub(s.heard) >= s.idleTimeout() || now.Sub(s.started) >= durationMax {
		a.fail(s)
		return
	}

	messageCost, burst := s.cost()
	s.window.refill(now, burst)
	if !a.retransmit(now, s, messageCost) {
		a.fail(s)
		return
	}

	// Send new messages until none is left, the window is full or the rate limit is reached.
	for s.begun && s.window.credit >= messageCost && a.sendNext(now, s) {
	}

	if a.finish(now, s) {
		return
	}

	a.setDeadline(s)
}

// finish takes the last steps once everything is sent and acknowledged. It reports whether the
// session is over.
func (a *Sessions) finish(now clock.Instant, s *session) bool {
	if !s.begun || s.window.used+s.window.answersUsed > 0 || a.pending(s) {
		return false
	}

	if s.initiator {
		// The initiator sends END first, and receiveEnd completes its session.
		a.send(now, s, s.window.take(kindEnd), s.nonce)
		return false
	}

	if !s.peerEnded {
		return false
	}

	a.Send(s.peer, wire.TypeAEEnd, s.nonce, nil)
	a.complete(now, s)
	return true
}

// pending reports whether any message is still waiting for its first transmission.
func (a *Sessions) pending(s *session) bool {
	if s.vectorsLeft() || len(s.descents) > 0 {
		return true
	}
	if _, found := s.asks.Next(0); found {
		return true
	}
	_, found := s.wanted.Next(0)
	return found
}

// sendNext sends one new message, in priority order: vectors, comparisons, leaf requests, state. It returns false if
// there is none or the window is full.
func (a *Sessions) sendNext(now clock.Instant, s *session) bool {
	if s.window.used == slotsMax {
		return false
	}

	switch {
	case s.vectorsLeft():
		a.sendVector(now, s)
		return true
	case len(s.descents) > 0:
		a.sendDescend(now, s)
		return true
	}

	if leaf, found := s.asks.Next(0); found {
		a.sendAsk(now, s, leaf)
		return true
	}

	return a.sendState(now, s)
}

// send transmits a tracked message for the first time.
func (a *Sessions) send(now clock.Instant, s *session, o *outstanding, nonce uint32) {
	// A session that outlasts its first burst has found a large difference, as after a restart or a partition.
	s.sent++
	if s.sent > slotsMax {
		s.fast = true
	}

	o.nonce = nonce
	a.attempt(now, s, o)
}

// attempt transmits a tracked message, schedules its retransmission and charges it to the rate limit.
func (a *Sessions) attempt(now clock.Instant, s *session, o *outstanding) {
	o.attempts++
	o.sent = now
	o.due = now.Add(s.window.timeout(o.attempts))
	price, _ := s.cost()
	if o.kind == kindDescend {
		price *= time.Duration(1 + len(o.payload)/wire.MerkleRangeSize) // the requester pays for the responses
	}

	s.window.credit -= price
	a.Send(s.peer, kindTypes[o.kind], o.nonce, o.payload)
}

// retransmit sends overdue messages again. It returns false if one has exhausted its attempts.
func (a *Sessions) retransmit(now clock.Instant, s *session, messageCost time.Duration) bool {
	for i := range s.window.frames {
		for _, o := range [2]*outstanding{&s.window.frames[i], &s.window.answers[i]} {
			if o.kind == kindFree || !o.due.Reached(now) {
				continue
			}

			// The responder answers END only when it has sent everything, so END is not repeated while it is heard.
			if firstTimeout := s.window.timeout(1); o.kind == kindEnd && now.Sub(s.heard) < firstTimeout {
				o.due = s.heard.Add(firstTimeout)
				continue
			}

			beginExhausted := o.kind == kindBegin && o.attempts >= beginAttemptsMax
			if o.attempts >= attemptsMax || beginExhausted {
				return false
			}
			if s.window.credit < messageCost {
				continue // rate limited, but the other messages must still be checked for exhaustion
			}

			a.stats.Repeated++
			a.attempt(now, s, o)
		}
	}

	return true
}

// setDeadline schedules the next call of work: for a timeout, a retransmission or a new message, whichever is first.
func (a *Sessions) setDeadline(s *session) {
	deadline := clock.Earliest(s.heard.Add(s.idleTimeout()), s.started.Add(durationMax))
	messageCost, _ := s.cost()
	allowedAt := s.window.creditAt                             // when the rate limit allows the next message
	if missing := messageCost - s.window.credit; missing > 0 { // credit is time, so this is also the wait
		allowedAt = allowedAt.Add(missing)
	}
	if due := s.window.next(); due != clock.Never {
		deadline = clock.Earliest(deadline, max(due, allowedAt))
	}

	if canSendNew := s.begun && s.window.used < slotsMax && a.pending(s); canSendNew {
		if s.fast {
			allowedAt = allowedAt.Add(fastBatch * messageCost) // send in bursts, so that the timer need not run at 2 kHz
		}
		deadline = clock.Earliest(deadline, allowedAt)
	}

	s.deadline = deadline
}
