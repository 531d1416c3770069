package vip

import (
	"cmp"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
)

const (
	heartbeatInterval = 200 * time.Millisecond
	// heartbeatTimeout exceeds gwpb.LeaseTime, so a gwd that lost its meshd gives way to the first probe.
	heartbeatTimeout = 4 * heartbeatInterval
)

// Bits of wire.GatewayClaim.Priority. Their order is the election rule: the fitter gateway wins, and among equally fit
// ones the address stays where it is.
const (
	claiming  uint16 = 1 << iota // has asked gwd to announce the address
	holding                      // gwd announces it
	able                         // can announce and forward it
	preferred                    // is able, and has no reason to hand the address over
)

type heartbeat struct {
	wire.GatewayClaim
	at clock.Instant
}

// election chooses the gateway for one address. It needs no quorum: each side of a partition elects its own, and gwd
// keeps two on the same segment from both answering.
type election struct {
	own         wire.GatewayClaim
	heard       map[wire.CellID]heartbeat // heartbeats received within heartbeatTimeout
	highest     uint32                    // highest term seen
	listenUntil clock.Instant             // a new candidate only listens until then
	contested   bool                      // another gateway held the address at the same time
}

func (e *election) is(bit uint16) bool { return e.own.Priority&bit != 0 }

// decide updates this gateway's claim: it starts claiming the address if it wins the election, and stops if it loses.
// fitness holds the priority bits other than claiming, and weight breaks ties.
func (e *election) decide(now clock.Instant, self wire.CellID, fitness uint16, weight func(wire.CellID) uint64) {
	switch {
	case fitness&able == 0:
		// Once it becomes able, the gateway must first have time to hear of a present holder.
		e.listenUntil = now.Add(heartbeatTimeout)
	case fitness&holding != 0:
		// gwd announces the address already. This also resumes a claim from before a restart.
		e.listenUntil = now
		fitness |= claiming
	}

	if !e.listenUntil.Reached(now) {
		e.own.Priority = 0 // not a candidate yet
		return
	}

	e.own.Priority = fitness | e.own.Priority&claiming
	winner, best, otherHolds := e.tally(self, weight)

	// A contest is a time in which another gateway holds the address too, as after a partition.
	contestEnded := e.contested && !otherHolds

	// A holder that has lost keeps serving until its successor does.
	awaitsSuccessor := e.is(holding) && best.Priority&holding == 0
	switch {
	case winner == self && (!e.is(claiming) || contestEnded):
		// After a contest, the new term makes gwd correct the neighbors that learned the loser's MAC.
		e.highest++
		e.own.Term = e.highest
		e.own.Priority |= claiming
	case winner != self && !awaitsSuccessor:
		e.own.Priority &^= claiming
	}

	e.contested = otherHolds
}

// tally returns the best gateway and its claim, and whether a gateway other than this one holds the address. Priority
// decides, then the later term, so that of two holders the more recent stays. Weight spreads the addresses over equal
// gateways.
func (e *election) tally(self wire.CellID, weight func(wire.CellID) uint64) (winner wire.CellID, best wire.GatewayClaim,
	otherHolds bool) {
	winner, best = self, e.own
	for id, h := range e.heard {
		otherHolds = otherHolds || h.Priority&holding != 0
		order := cmp.Or(cmp.Compare(h.Priority, best.Priority), cmp.Compare(termOf(h.GatewayClaim), termOf(best)),
			cmp.Compare(weight(id), weight(winner)), cmp.Compare(id, winner))
		if order > 0 {
			winner, best = id, h.GatewayClaim
		}
	}

	return winner, best, otherHolds
}

// termOf returns the term of a claim, or 0 if the gateway has given it up.
func termOf(c wire.GatewayClaim) uint32 {
	if c.Priority&claiming == 0 {
		return 0
	}
	return c.Term
}
