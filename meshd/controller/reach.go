package controller

import "colloid.net/meshd/store/schema"

// Reach is the part of the cluster that answers this cell, itself included.
type Reach struct {
	Reached, Total int
	// HasLowestID is set if that part includes the member with the lowest ID. It holds on one side of an even split.
	HasLowestID bool
}

// ReachOf counts the members that have not left.
func ReachOf(host Host) (r Reach) {
	for m := range host.Members() {
		if m.State == schema.Gone {
			continue
		}
		r.Total++
		if m.State != schema.Dead && !m.Suspected {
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
