package antientropy

import (
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
)

// prepareBegin encodes this side's BEGIN: the root, the key count and, if withVector is set or tombstones await
// collection, the stability vector.
func (a *Sessions) prepareBegin(s *session, root uint64, withVector bool) {
	deleted, emptied := a.Store.Tombstones()
	s.ownVector = s.ownVector[:0]
	if withVector || deleted+emptied > 0 {
		s.ownVector = a.Store.AppendStable(s.ownVector)
		if len(s.ownVector) > vectorDotsMax*wire.DotSize {
			s.ownVector = s.ownVector[:vectorDotsMax*wire.DotSize] // the rest counts as 0, which is safe
		}
	}

	first := s.ownVector[:min(len(s.ownVector), wire.BeginVectorMax*wire.DotSize)]
	s.ownVectorSent = len(first) / wire.DotSize
	s.begin = wire.AppendBegin(s.begin[:0], wire.Begin{
		KeyCount: uint32(a.Store.Len()), Root: root, Vector: first, Authoritative: a.Authoritative(),
	})
}

// vectorDotsMax is the largest count that AE_VV can encode.
const vectorDotsMax = 1<<16 - 1

func (a *Sessions) sendBegin(now clock.Instant, s *session) {
	o := s.window.take(kindBegin)
	o.payload = append(o.payload, s.begin...)
	a.send(now, s, o, s.nonce)
}

// fitsInBegin reports whether a BEGIN holds the entire vector. A full BEGIN is always followed by AE_VV.
func fitsInBegin(vector []byte) bool { return len(vector) < wire.BeginVectorMax*wire.DotSize }

// receiveBegin starts a session as the responder, or continues one that this cell initiated. s is the running session
// with the sender, or nil.
func (a *Sessions) receiveBegin(now clock.Instant, s *session, from wire.CellID, nonce uint32,
	payload []byte) {
	begin, err := wire.ParseBegin(payload)
	if err != nil || from == a.Self {
		a.stats.Dropped++
		return
	}
	if s != nil && s.initiator && s.nonce == nonce {
		a.receiveReply(now, s, begin)
		return
	}
	if a.begunHere(from, nonce) {
		a.stats.Dropped++ // a late or duplicate reply to a session of ours that is over
		return
	}

	bootstrap := false
	switch {
	case s == nil: // no session with this peer is in the way
	case !s.initiator && s.nonce == nonce: // our reply was lost
		s.heard = now
		if now.Sub(s.replied) >= replyInterval {
			s.replied = now
			a.Send(from, wire.TypeAEBegin, nonce, s.begin)
		}
		return
	case !s.initiator: // the peer gave the old session up
		a.fail(s)
	case a.Self > from || s.stalled(now):
		// Both cells have begun a session. The higher ID yields, and so does a session that makes no progress.
		// The peer's session replaces ours and inherits the bootstrap flag, unless it has to be queued below.
		bootstrap = s.bootstrap
		a.fail(s)
	default: // simultaneous open; the peer will yield
		return
	}

	if a.freeIncoming() == nil {
		a.queueBegin(now, from, nonce, payload)
		return
	}

	a.respond(now, from, nonce, begin, bootstrap)
}

// stalled reports whether a session has begun, but its peer has been silent for so long that it should yield.
func (s *session) stalled(now clock.Instant) bool {
	return s.begun && now.Sub(s.heard) > yieldAfterSilence
}

// respond answers a BEGIN with our own; an incoming session must be free.
func (a *Sessions) respond(now clock.Instant, from wire.CellID, nonce uint32, begin wire.Begin,
	bootstrap bool) {
	s := a.freeIncoming()
	a.open(s, now, from, false, nonce)
	s.bootstrap, s.begun = bootstrap, true
	isVectorDue := a.count%VectorEvery == 0 // the stability vector goes with every VectorEvery-th session
	a.count++
	root := a.Store.Root()
	peerSentVector := len(begin.Vector) > 0
	a.prepareBegin(s, root, peerSentVector || isVectorDue)

	inSync := s.endsWithBegin(root, begin)
	if !inSync { // most sessions find no difference, and need no expensive view of the Merkle tree
		s.view = a.Store.View()
	}

	a.recordBegin(s, begin)
	s.replied = now
	a.Send(from, wire.TypeAEBegin, nonce, s.begin)
	a.setDeadline(s)
	if inSync {
		a.stats.Equal++
		a.complete(now, s)
	}
}

// receiveReply handles the responder's BEGIN. It completes the session if the stores are equal, and otherwise starts to
// compare the Merkle trees.
func (a *Sessions) receiveReply(now clock.Instant, s *session, begin wire.Begin) {
	if s.begun {
		return // duplicate
	}

	o, waiting := s.window.find(s.nonce)
	if !waiting || o.kind != kindBegin {
		panic("antientropy: AE_BEGIN request is missing from the request window")
	}

	s.heard = now
	s.window.measure(now, o)
	s.window.free(o)
	s.begun = true
	a.recordBegin(s, begin)
	if s.endsWithBegin(s.view.Root(), begin) {
		a.stats.Equal++
		a.complete(now, s)
		return
	}

	switch root := s.view.Root(); {
	case root == begin.Root:
		// Only the vectors remain to be exchanged.
	case root == 0 || begin.Root == 0:
		s.differ(0, 0) // one side is empty, so exchange everything below the root without comparing
	default:
		// Ask for the digests of the first levels below the root.
		s.descents = append(s.descents, wire.MerkleRange{Levels: descendLevels(0)})
	}
}

// recordBegin notes the peer's BEGIN. If one side has less than half of the other's keys, the session gets the fast
// rate.
func (a *Sessions) recordBegin(s *session, begin wire.Begin) {
	s.peerAuthoritative = begin.Authoritative
	s.vector = append(s.vector[:0], begin.Vector...)
	if fitsInBegin(begin.Vector) {
		s.vectorSize = len(begin.Vector) / wire.DotSize
		a.saveVector(s)
	}
	here, there := uint64(a.Store.Len()), uint64(begin.KeyCount)
	s.fast = s.fast || 2*here < there || 2*there < here
}

// saveVector keeps the peer's complete vector for garbage collection. It replaces even a higher one, since the peer may
// have lost state.
func (a *Sessions) saveVector(s *session) {
	if len(s.vector) == 0 {
		return // most BEGINs carry no vector, and the last one still holds
	}
	known, present := a.vectors[s.peer]
	if present || len(a.vectors) < vectorsMax {
		a.vectors[s.peer] = append(known[:0], s.vector...)
	}
}

// endsWithBegin reports whether the BEGIN exchange completes the session. Both sides reach the same result.
func (s *session) endsWithBegin(root uint64, begin wire.Begin) bool {
	return root == begin.Root && fitsInBegin(begin.Vector) && fitsInBegin(s.ownVector)
}

// vectorsLeft reports whether parts of our vector are still to be sent. A vector that fills BEGIN
// exactly needs one empty AE_VV to say that there is no more.
func (s *session) vectorsLeft() bool {
	return !fitsInBegin(s.ownVector) && s.ownVectorSent <= len(s.ownVector)/wire.DotSize
}

// sendVector sends the next part of our vector that did not fit in the BEGIN.
func (a *Sessions) sendVector(now clock.Instant, s *session) {
	total := len(s.ownVector) / wire.DotSize
	end := min(s.ownVectorSent+wire.VectorMax, total)
	o := s.window.take(kindVector)
	o.payload = wire.AppendVector(o.payload, wire.Vector{Total: uint16(total), Offset: uint16(s.ownVectorSent),
		Part: s.ownVector[s.ownVectorSent*wire.DotSize : end*wire.DotSize]})

	s.ownVectorSent = end
	if end == total {
		s.ownVectorSent++ // no more parts to send
	}

	a.send(now, s, o, o.nonce)
}

// hasPeerVector reports whether all of the peer's vector is here; an incomplete one is not used at all.
func (s *session) hasPeerVector() bool { return len(s.vector) == s.vectorSize*wire.DotSize }

// receiveVector appends the next part of the peer's vector. Out-of-order parts are not acknowledged and get
// retransmitted. The announced size is never preallocated.
func (a *Sessions) receiveVector(s *session, nonce uint32, payload []byte) {
	v, err := wire.ParseVector(payload)

	// Further parts follow only a vector that filled the BEGIN. Its size is negative until the first of them.
	expected := s != nil && s.begun && !fitsInBegin(s.vector)
	sizeChanged := expected && s.vectorSize >= 0 && s.vectorSize != int(v.Total)
	if err != nil || !expected || sizeChanged {
		a.stats.Dropped++
		return
	}

	have := len(s.vector) / wire.DotSize
	if int(v.Offset) > have {
		return
	}

	if int(v.Offset) == have && !s.hasPeerVector() {
		s.vectorSize = int(v.Total)
		s.vector = append(s.vector, v.Part...)
		if wire.CheckVector(s.vector) != nil {
			a.stats.Dropped++
			a.fail(s) // inconsistent parts
			return
		}

		if s.hasPeerVector() {
			a.saveVector(s)
		}
	}

	a.acknowledge(s.peer, nonce, 0) // also for a duplicate, whose first acknowledgment was lost
}

// receiveEnd completes an initiator's session, or allows a responder to complete.
func (a *Sessions) receiveEnd(now clock.Instant, s *session, from wire.CellID, nonce uint32, payload []byte) {
	switch {
	case len(payload) != 0:
		a.stats.Dropped++
	case s != nil && s.nonce == nonce && !s.initiator:
		// finish answers once our own frames are acknowledged.
		s.peerEnded = true
	case s != nil && s.nonce == nonce:
		// The responder's END counts only as the answer to ours.
		if o, known := s.window.find(nonce); known && o.kind == kindEnd {
			a.complete(now, s)
		}
	case a.wasClosed(from, nonce) && !a.begunHere(from, nonce):
		// Our END was lost. Only the responder retransmits it; otherwise a duplicate could bounce forever.
		a.Send(from, wire.TypeAEEnd, nonce, nil)
	default:
		a.stats.Dropped++
	}
}

func (a *Sessions) wasClosed(peer wire.CellID, nonce uint32) bool {
	for _, e := range a.closed {
		if e.peer == peer && e.nonce == nonce {
			return true
		}
	}
	return false
}
