package cell

import (
	"slices"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/overlay"
	"colloid.net/meshd/mesh/swim"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/antientropy"
	"colloid.net/meshd/store/schema"
)

// resync starts anti-entropy sessions outside the periodic rounds, when gossip may have been missed. It implements
// transport.Resync and is replaced when the cell changes cluster.
type resync struct {
	self     wire.CellID
	now      func() clock.Instant
	booting  func() bool
	members  *overlay.Members
	detector *swim.Detector
	sessions *antientropy.Sessions

	membersChanged bool // the ring successor may have changed
	// Peers queued for an unscheduled anti-entropy session.
	sessionsWanted []wire.CellID
	unknownPeer    unknownPeer
	successor      wire.CellID                   // next cell on the gossip ring
	edgeDue        clock.Instant                 // when to sync with the successor; 0 if done
	passedOver     wire.CellID                   // successor that gossip skipped while it was suspected, or 0
	returns        map[wire.CellID]clock.Instant // last session triggered by each peer's return
	missed         map[wire.CellID]struct{}      // members that did not acknowledge gossip; see missedNews
}

// sessionsWantedMax limits the queue of unscheduled sessions. Periodic rounds cover any overflow.
const sessionsWantedMax = 64

// Want asks for an anti-entropy session as soon as one can be started.
func (r *resync) Want(peer wire.CellID) {
	if len(r.sessionsWanted) < sessionsWantedMax && !slices.Contains(r.sessionsWanted, peer) {
		r.sessionsWanted = append(r.sessionsWanted, peer)
	}
	r.startWanted()
}

// startWanted starts the first queued session that can run, unless an outgoing one is active. A peer with an incoming
// session in progress stays queued, because that session may miss newer writes.
func (r *resync) startWanted() {
	if r.booting() {
		return
	}

	for i, peer := range r.sessionsWanted {
		if r.sessions.Start(r.now(), peer) {
			r.sessionsWanted = slices.Delete(r.sessionsWanted, i, i+1)
			return
		}
	}
}

// returnInterval rate-limits sessions with a returning peer, which sends several datagrams before its suspicion clears.
const returnInterval = 5 * time.Second

// Returned is called when m has been heard from. It reports whether m was unreachable until now, in which case both
// sides need a session, because gossip gives up after 1.75 s. It reports true about once per returnInterval for
// each member.
func (r *resync) Returned(m *member) bool {
	_, missed := r.missed[m.ID]
	if r.booting() {
		return false // the boot opens its own sessions
	}
	if wasAway := m.MemberState == schema.Dead || missed || r.detector.Suspected(m.ID); !wasAway {
		return false
	}
	if last, ok := r.returns[m.ID]; ok && r.now().Sub(last) < returnInterval {
		return false
	}

	if len(r.returns) >= sessionsWantedMax {
		clear(r.returns) // forgetting costs at most an extra session
	}

	r.returns[m.ID] = r.now()
	delete(r.missed, m.ID)
	return true
}

// missedNews records an unsuspected member that did not acknowledge gossip, perhaps because its NAT mapping expired.
// Its next datagram triggers a session.
func (r *resync) missedNews(id wire.CellID) {
	if len(r.missed) >= sessionsWantedMax {
		clear(r.missed)
	}
	r.missed[id] = struct{}{}
}

// unknownPeerDelay is how long to wait for gossip to deliver an unknown peer's contact. Only one is tracked at a time,
// since a growing cluster has many that resolve by themselves.
const unknownPeerDelay = 500 * time.Millisecond

type unknownPeer struct {
	id  wire.CellID // 0 = none
	due clock.Instant
	via wire.CellID // its relay, which must know it; 0 if direct
}

// tickUnknownPeer requests a session if the peer is still unknown.
func (r *resync) tickUnknownPeer() {
	if r.unknownPeer.id == 0 || !r.unknownPeer.due.Reached(r.now()) {
		return
	}

	if r.members.Get(r.unknownPeer.id) == nil {
		// Either the peer or its relay has the missing contact.
		peer := r.unknownPeer.id
		if r.unknownPeer.via != 0 {
			peer = r.unknownPeer.via
		}
		r.Want(peer)
	}

	r.unknownPeer = unknownPeer{}
}

// watchSuccessor schedules a session with each new ring successor. Gossip delivers everything to the successor, but
// only from the time it is known; the session covers earlier writes. By induction along the ring, no cell misses a
// write, however many join at once.
//
// The session is delayed because the successor changes often during a mass join.
func (r *resync) watchSuccessor() {
	if r.booting() || !r.membersChanged {
		return
	}

	r.membersChanged = false
	successor := r.members.Successor(r.self, func(m *member) bool { return !m.InService() })
	if successor == nil || successor.ID == r.successor {
		return
	}

	r.successor, r.edgeDue = successor.ID, r.now().Add(edgeDelay)
}

// edgeDelay is how long the successor must be unchanged before its session starts.
const edgeDelay = 200 * time.Millisecond

// mendEdge syncs with the ring successor once it is no longer suspected. Gossip skips suspects, and no other cell is
// guaranteed to have sent it the writes it missed.
func (r *resync) mendEdge() {
	switch {
	case r.successor == 0 || r.booting():
		r.passedOver = 0
	case r.detector.Suspected(r.successor):
		r.passedOver = r.successor
	case r.passedOver == r.successor: // the suspicion has cleared
		// An indirect probe also clears suspicion, but a session needs a working path.
		if m := r.members.Get(r.successor); m != nil && m.Heard != 0 && r.now().Sub(m.Heard) < edgeHeard {
			r.passedOver = 0
			r.Want(r.successor)
		}
	}
}

// edgeHeard is how recently a datagram must have arrived from the successor.
const edgeHeard = time.Second

// tickEdge starts the session with a new successor when it is due.
func (r *resync) tickEdge() {
	r.mendEdge()
	if r.edgeDue == 0 || !r.edgeDue.Reached(r.now()) {
		return
	}
	r.edgeDue = 0
	r.Want(r.successor)
}

// UnknownPeer records an authenticated but unknown peer. Our state may predate its join, for example after a crash
// before the next snapshot.
func (r *resync) UnknownPeer(id, via wire.CellID) {
	if r.unknownPeer.id == 0 {
		r.unknownPeer = unknownPeer{id, r.now().Add(unknownPeerDelay), via}
	}
}

// Restart replaces the running and queued sessions with one with peer.
func (r *resync) Restart(peer wire.CellID) {
	r.sessions.Abandon(r.now())
	r.sessionsWanted = r.sessionsWanted[:0]
	r.Want(peer)
}
