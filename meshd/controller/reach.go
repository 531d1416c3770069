package controller

import (
	"colloid.net/meshd/clock"
	"colloid.net/meshd/store/schema"
)

// Reach is the part of the cluster that answers this cell, itself included.
type Reach struct {
	Reached, Total int
	// HasLowestID is set if that part includes the member with the lowest ID. It holds on one side of an even split.
	HasLowestID bool
}

// ReachOf counts the members that have not left. A member counts as reached until it is suspected.
func ReachOf(host Host) Reach { return ReachSince(host, 0) }

// ReachSince is like ReachOf, but counts another member as reached only if it has answered at or after since.
func ReachSince(host Host, since clock.Instant) (r Reach) {
	self := host.Self().ID
	for m := range host.Members() {
		if m.State == schema.Gone {
			continue
		}

		r.Total++
		hasAnswered := m.ID == self || m.Answered >= since
		if hasAnswered && m.State != schema.Dead && !m.Suspected {
			r.Reached++
			r.HasLowestID = r.HasLowestID || r.Total == 1 // members come in the order of their IDs
		}
	}

	return r
}

// IsMajority reports whether more than half of the members answer.
func (r Reach) IsMajority() bool { return 2*r.Reached > r.Total }

// IsHalf reports whether exactly half of the members answer, so that no part of the cluster has a majority.
func (r Reach) IsHalf() bool { return 2*r.Reached == r.Total }
