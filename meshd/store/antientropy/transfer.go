package antientropy

import (
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/crdt"
)

// acknowledge sends a CRDT_DELTA_ACK.
func (a *Sessions) acknowledge(to wire.CellID, nonce uint32, hash uint64) {
	a.Send(to, wire.TypeDeltaAck, nonce, wire.AppendDeltaAck(a.scratch[:0], hash))
}

// receiveAck frees a window slot and sends any acknowledgment that was waiting for it.
func (a *Sessions) receiveAck(now clock.Instant, s *session, nonce uint32) {
	if s == nil {
		return
	}

	o, known := s.window.find(nonce)
	if !known {
		return
	}
	if needsResponse := o.kind == kindBegin || o.kind == kindEnd || o.kind == kindDescend; needsResponse {
		return // only the response frees these slots
	}

	s.heard = now
	s.window.measure(now, o)
	if o.kind == kindAnswer {
		a.acknowledge(s.peer, o.ackNonce, o.ackHash)
	}

	s.window.free(o)
}

// receiveState merges the records of an AE_STATE. If it has superseded entries, its acknowledgment waits until our
// answer is acknowledged; see the package comment.
func (a *Sessions) receiveState(now clock.Instant, s *session, from wire.CellID, nonce uint32,
	payload []byte) {
	if _, err := wire.CheckState(payload); err != nil || from == a.Self {
		a.stats.Dropped++
		return
	}
	if s != nil && (s.window.isAnswering(nonce) || s.window.answersUsed == slotsMax) {
		return // already answered, or the window is full; the peer will retransmit
	}

	answers := a.scratch[:0]
	firstHash := uint64(0) // goes into the acknowledgment
	for rest := payload; len(rest) > 0; {
		rest, _ = wire.NextStateRecord(rest, &a.record)
		if firstHash == 0 {
			firstHash = a.record.KeyHash
		}

		outcome := a.Merge(now, from, &a.record)
		if outcome.Rejected {
			// Do not acknowledge, or the peer would assume that its records were stored.
			a.stats.Dropped++
			if s != nil && outcome.Full {
				a.fail(s) // retransmissions would not fit either
			}
			return
		}

		a.stats.Records++
		if outcome.Stale && !a.willSendAnyway(s, &a.record) {
			// An answer takes 16 bytes per entry and the record took at least 34, so all answers fit in one message.
			a.Store.StaleAnswer(&a.answer)
			answers = wire.AppendStateRecord(answers, &a.answer)
		}
	}

	switch {
	case len(answers) == 0:
		a.acknowledge(from, nonce, firstHash)
	case s == nil:
		// Without a session the answer is sent once and may be lost, so withhold the acknowledgment. A peer that still
		// has a session open would take it to mean that it has merged the answer. If the frame came from gossip, the
		// sender gives up after a few tries.
		a.Send(from, wire.TypeAEState, a.Random.Uint32(), answers)
	default:
		o := s.window.take(kindAnswer)
		o.payload = append(o.payload, answers...)
		o.ackNonce, o.ackHash = nonce, firstHash
		a.send(now, s, o, o.nonce)
	}
}

// willSendAnyway reports whether this session will send the record's register, making a stale answer unnecessary.
func (a *Sessions) willSendAnyway(s *session, record *wire.Record) bool {
	leaf := crdt.LeafOf(record.KeyHash)
	// In the leaf that is being sent, the cursor may have passed the register already.
	if s == nil || !s.wanted.Has(leaf) || s.cursor.leaf == leaf {
		return false
	}
	r, present := a.Store.Lookup(record.KeyHash, record.Name)
	return present && r.EntryCount() > 0 && !r.Deleted() // so that it cannot be collected before it is sent
}

// sendState sends one frame with as many registers of the wanted leaves as fit. It reports false if
// there was none.
func (a *Sessions) sendState(now clock.Instant, s *session) bool {
	o := s.window.take(kindState)
	for {
		r, ok := a.nextRegister(s)
		if !ok {
			break
		}
		if len(o.payload) > 0 && stateSize(r) > wire.SealedPayloadMax-len(o.payload) {
			break // it starts the next frame
		}

		if stateSize(r) > wire.SealedPayloadMax || r.ContextCount() > wire.FrameContextMax {
			// The register is too large for any frame. It is sent in fragments, each in a frame of its own.
			if len(o.payload) == 0 {
				o.payload = a.appendFragment(s, r, o.payload)
			}
			break
		}

		r.Record(&a.answer)
		o.payload = wire.AppendStateRecord(o.payload, &a.answer)
		s.cursor.pass(r)
	}

	if len(o.payload) == 0 {
		s.window.free(o)
		return false
	}

	a.stats.Frames++
	a.send(now, s, o, o.nonce)
	return true
}

func stateSize(r crdt.Register) int {
	return wire.RecordHeadSize + len(r.Entries()) + len(r.Context()) + len(r.Name())
}

// pass moves the cursor past a register.
func (c *cursor) pass(r crdt.Register) {
	c.hash = r.KeyHash()
	c.nameLength = copy(c.name[:], r.Name())
	c.fragment = 0
}

// nextRegister returns the first register after the cursor in the wanted leaves, or false if none is left. It moves the
// leaves that it has passed from wanted to done. The caller advances the cursor once it has sent the register.
func (a *Sessions) nextRegister(s *session) (crdt.Register, bool) {
	for {
		c := &s.cursor
		if c.leaf < 0 { // no leaf is in progress, so start at the lowest hash of the first wanted one
			leaf, found := s.wanted.Next(0)
			if !found {
				return crdt.Register{}, false
			}
			*c = cursor{leaf: leaf, hash: uint64(leaf) << (64 - crdt.Depth)}
		}

		r, ok := a.Store.After(c.hash, c.name[:c.nameLength])
		if ok && crdt.LeafOf(r.KeyHash()) == c.leaf {
			return r, true
		}

		// This leaf is finished. So are those before the leaf of the next register, because they are empty.
		next := crdt.Leaves
		if ok {
			next = crdt.LeafOf(r.KeyHash())
		}

		s.wanted.Set(c.leaf) // only a precaution: the leaf in progress stays in wanted until this Move
		s.wanted.Move(c.leaf, next, &s.done)
		c.leaf = -1
	}
}

// appendFragment appends the next fragment of a large register. If the register has changed it starts over, so that the
// fragments describe one state.
func (a *Sessions) appendFragment(s *session, r crdt.Register, dst []byte) []byte {
	c := &s.cursor
	if fingerprint := r.Fingerprint(); c.fragment == 0 || c.fingerprint != fingerprint {
		c.fragment, c.fingerprint = 0, fingerprint
	}

	// Fragments cannot be addressed, so count up to the next one, and one further to learn whether it is the last.
	number := 0
	more := false
	a.Store.FramesOf(r, wire.SealedPayloadMax, func(record *wire.Record) bool {
		if number > c.fragment {
			more = true
			return false
		}
		if number == c.fragment {
			dst = wire.AppendStateRecord(dst, record)
		}

		number++
		return true
	})
	if more {
		c.fragment++
	} else {
		c.pass(r)
	}

	return dst
}
