package cell

import (
	"math/rand/v2"
	"slices"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/overlay"
	"colloid.net/meshd/mesh/swim"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/antientropy"
)

const (
	catchUpTimeout = 3 * time.Second
	// catchUpInterval is how often a waiting request looks for what raises no event: a peer that has become suspected, and
	// a session that has failed.
	catchUpInterval = 50 * time.Millisecond
)

// catchUps serves api.CodeCatchUp. Gossip brings a write within milliseconds, but gives no guarantee, so a command that
// has just succeeded on one cell may still be unknown on the next. An anti-entropy session that begins after the request
// brings everything that the peer had by then.
//
// Requests are bounded by the connections of the API, and they outlive a change of cluster.
type catchUps struct {
	waiting []*catchUp
	due     clock.Instant // of the next tick, if a request is waiting

	// Per-cluster state, replaced by Cell.enter.
	members  *overlay.Members
	detector *swim.Detector
	sessions *antientropy.Sessions
}

// catchUp is one request.
type catchUp struct {
	since   clock.Instant
	pending []wire.CellID
	result  api.CatchUp
	reply   func(Response)
}

// begin chooses the peers for a request. The next tick starts their sessions.
func (all *catchUps) begin(now clock.Instant, random *rand.Rand, reply func(Response)) {
	request := &catchUp{since: now, reply: reply}
	for m := range all.members.Each {
		request.result.Peers++
		if m.InService() {
			request.result.Living++
		}
		if !all.isSilent(m) {
			request.pending = append(request.pending, m.ID)
		}
	}

	if peers := request.pending; len(peers) > antientropy.ParallelMax {
		random.Shuffle(len(peers), func(i, j int) { peers[i], peers[j] = peers[j], peers[i] })
		request.pending = peers[:antientropy.ParallelMax]
	}

	all.waiting = append(all.waiting, request)
	all.due = now
}

// isSilent reports whether waiting for a member would be in vain.
func (all *catchUps) isSilent(m *member) bool {
	return m == nil || !m.InService() || all.detector.Suspected(m.ID)
}

// sessionCompleted counts a session for the requests that preceded it. A session that the peer began never counts, because
// its first message may have been on its way for any length of time.
func (all *catchUps) sessionCompleted(now clock.Instant, session antientropy.Result) {
	all.due = now // the peer is free for the requests that came later

	for _, request := range all.waiting {
		i := slices.Index(request.pending, session.Peer)
		isFresh := session.Initiated && session.Started >= request.since
		if i >= 0 && isFresh {
			request.pending = slices.Delete(request.pending, i, i+1)
			request.result.Answered++
		}
	}
}

// tick starts sessions, and answers the requests that are over. It must run after the controllers have processed the
// changes, so that the client's next call sees their effects.
func (all *catchUps) tick(now clock.Instant) {
	all.due = now.Add(catchUpInterval)

	var stillWaiting, over []*catchUp
	for _, request := range all.waiting {
		request.pending = slices.DeleteFunc(request.pending, func(id wire.CellID) bool {
			return all.isSilent(all.members.Get(id))
		})
		if len(request.pending) == 0 || now.Sub(request.since) >= catchUpTimeout {
			over = append(over, request)
			continue
		}

		stillWaiting = append(stillWaiting, request)
		for _, peer := range request.pending {
			all.sessions.StartParallel(now, peer)
		}
	}

	all.waiting = stillWaiting
	for _, request := range over {
		request.reply(controller.JSON(request.result))
	}
}

func (all *catchUps) deadline() clock.Instant {
	if len(all.waiting) == 0 {
		return clock.Never
	}
	return all.due
}
