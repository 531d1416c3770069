package snapshot

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/volumes"
)

const (
	learnerTimeout = 5 * time.Second  // for a new replica to answer
	shunTime       = 20 * time.Second // before a cell that failed is tried again
	sealTimeout    = 10 * time.Minute // for the instances to stop and the last delta to arrive
	reviewInterval = 10 * time.Second // between searches for a better spread
)

// standing says how urgently a replica should be replaced.
type standing uint8

const (
	sound standing = iota
	drained
	failed
	leaving
)

// standing rates a replica. The owner and the target of its move are never replaced.
func (l *leader) standing(id wire.CellID) standing {
	switch m := l.member(id); {
	case id == l.self || id == l.move.to:
		return sound
	case m.State == schema.Leaving || l.departed(id):
		return leaving
	case l.since(l.peer(id).healthy) > rebuildDelay:
		return failed
	case m.Drained:
		return drained
	}

	return sound
}

// usable reports whether a cell may receive the volume: it is not this cell, is in service and not closed, and has not
// been shunned within shunTime.
func (l *leader) usable(id wire.CellID) bool {
	m, p := l.member(id), l.peers[id]
	if id == l.self || !m.InService || m.Closed {
		return false
	}
	return p == nil || !l.recent(p.shunned, shunTime)
}

// spare returns the best usable cell outside the replica set, or 0.
func (l *leader) spare() wire.CellID {
	c := &l.saved.Config
	staying := slices.DeleteFunc(slices.Clone(c.members()), func(id wire.CellID) bool { return l.standing(id) != sound })

	failed := slices.DeleteFunc(slices.Sorted(maps.Keys(l.peers)), func(id wire.CellID) bool { return l.lastFailure(id) == 0 })
	slices.SortStableFunc(failed, func(a, b wire.CellID) int { return cmp.Compare(l.lastFailure(a), l.lastFailure(b)) })

	isSpare := func(id wire.CellID) bool { return !c.has(id) && l.usable(id) && l.alive(id) }
	return l.volumes.Spare(volumes.Search{Kind: volumes.Snapshot, Name: l.name, Usable: isSpare, Failed: failed}, staying)
}

func without(cells []wire.CellID, id wire.CellID) []wire.CellID {
	return slices.DeleteFunc(slices.Clone(cells), func(other wire.CellID) bool { return other == id })
}

// findImprovement returns a cell that would improve the spread of a complete and healthy set by replacing one of its
// replicas, or 0.
func (l *leader) findImprovement() wire.CellID {
	c := &l.saved.Config
	if len(c.members()) != int(c.Factor) || c.count(l.responsive) < len(c.members()) || l.demand == nil {
		return 0
	}

	added, candidates := l.spare(), l.candidates()
	if added == 0 {
		return 0
	}

	present := l.volumes.Rate(c.members(), candidates)
	for _, id := range c.members() {
		if id != l.self && l.volumes.Rate(append(without(c.members(), id), added), candidates).Compare(present) > 0 {
			return added
		}
	}

	return 0
}

// lastFailure returns when a cell last failed as a learner or as the target of a move, or 0 if no failure is recorded.
func (l *leader) lastFailure(id wire.CellID) clock.Instant {
	if p := l.peers[id]; p != nil {
		return p.shunned
	}
	return 0
}

// chooseLearner picks the cell that copies the data in order to join the set: the target of a move, else a replacement
// for a replica that is missing or unsound, else a cell that improves the spread.
func (l *leader) chooseLearner() {
	c, before := &l.saved.Config, l.learner
	if l.learner != 0 && l.since(l.peer(l.learner).healthy) > learnerTimeout {
		l.peer(l.learner).shunned = l.host.Now()
	}

	switch {
	case l.move.to != 0 && !c.has(l.move.to):
		l.learner = l.move.to
	case c.count(func(id wire.CellID) bool { return l.standing(id) == sound }) >= int(c.Factor):
		// The set is complete.
		if !l.recent(l.reviewed, reviewInterval) {
			l.improvement, l.reviewed = l.findImprovement(), l.host.Now()
		}
		if c.has(l.improvement) || !l.usable(l.improvement) {
			l.improvement = 0
		}
		l.learner = l.improvement
	case l.learner == 0 || c.has(l.learner) || !l.usable(l.learner):
		// A replica is needed. A learner that is still copying keeps its place.
		l.learner = l.spare()
	}

	if l.learner != 0 && l.learner != before {
		// A new learner gets the full learnerTimeout, and its old acknowledgements no longer count.
		l.peers[l.learner] = &peer{healthy: l.host.Now(), shunned: l.lastFailure(l.learner)}
	}
}

// policy returns the failover policy that the config should have.
func (l *leader) policy() workload.Failover {
	if l.demand == nil {
		return l.saved.Config.Policy
	}
	return cmp.Or(l.demand.Policy, workload.FailoverQuorum)
}

// applySettings copies the workloads' settings to a config, and reports whether that changed it.
func (l *leader) applySettings(c *config) bool {
	d, before := l.demand, *c
	if d == nil {
		return false
	}

	c.Factor, c.MaxLoss = uint8(d.Factor), d.MaxLoss
	// A shim that is not connected cannot be given a shorter lease, so the replicas must keep their promise.
	if shimsConnected := l.local.Lease > 0; shimsConnected || uint16(d.FailoverAfter) > c.Delay {
		c.Delay = uint16(d.FailoverAfter)
	}

	return *c != before
}

// reconfigure makes the first change to the config that is due, if any. A case that passes &c to a method is one in which
// the method makes the change, and reports whether it did.
func (l *leader) reconfigure() {
	c := l.saved.Config
	members, policy := c.members(), l.policy()
	agreed := c.count(func(id wire.CellID) bool { return l.responsive(id) && l.current(id) })

	// A replica that still has the ap failover policy could take over alone, so a change from ap waits for all replicas.
	majoritySuffices := c.Policy != workload.FailoverAP && agreed >= c.majority()
	mayChangePolicy := agreed == len(members) || majoritySuffices
	switch {
	case c.Extended != l.needsExtension():
		c.Extended = !c.Extended
	case !c.Extended && l.applySettings(&c):
		// Settings wait for the end of an extension, because a shorter failover_after would not shorten the extended
		// lease.
	case l.confirmReturn(&c):
		// A second cell has the writes that a failover had lost.
	case policy != c.Policy && mayChangePolicy:
		c.Policy = policy
	case c.needsOwnerVote() && !c.Sole:
		// This config allows no takeover, and the caller has checked that no earlier one can win an election. The owner
		// needs no more leases.
		c.Sole = true
	case l.shrink(&c):
		// The set had a surplus, or a replica was leaving.
	case l.mayAdd():
		c.setMembers(append(members, l.learner)...)
	default:
		return
	}

	if c.Replicas != l.saved.Config.Replicas {
		l.log(controller.LevelInfo, "changing the replicas of a volume", "cells", c.members())
	}

	// Each version makes one change, so that the old and the new replica set cannot elect different owners.
	c.Version++
	c.Sole = c.Sole && c.needsOwnerVote() // the change may have made a takeover possible
	l.want.Config = c
}

// mayAdd reports whether the learner has a complete snapshot of this epoch. It need not be the newest, or a slow
// learner would never catch up with a busy volume.
func (l *leader) mayAdd() bool {
	c := &l.saved.Config
	if l.learner == 0 || len(c.members()) >= replicasMax || !l.responsive(l.learner) {
		return false
	}
	if l.holds(l.learner) {
		return true
	}

	// An older snapshot is enough only if two members already have the committed one.
	return c.count(l.holds) >= 2 && l.peer(l.learner).ack.Head.Ballot == c.Ballot
}

// shrink removes the least useful replica, if the set is too large or that replica is leaving without a replacement.
// It reports whether it has changed c.
func (l *leader) shrink(c *config) bool {
	others := slices.DeleteFunc(slices.Clone(c.members()), func(id wire.CellID) bool { return id == l.self || id == l.move.to })
	isLeaving := func(id wire.CellID) bool { return l.standing(id) == leaving }
	if len(others) == 0 {
		return false
	}

	hasSurplus := len(c.members()) > int(c.Factor)
	if !hasSurplus {
		// The set falls below its factor only for a replica that is leaving, and only if no learner will replace it.
		if l.learner != 0 || c.count(isLeaving) == 0 {
			return false
		}
	}

	surplusIsMoveTarget := l.move.to != 0 && c.has(l.move.to) && len(c.members()) == int(c.Factor)+1
	if surplusIsMoveTarget {
		return false // the next owner decides, and usually removes this cell
	}

	worst := l.leastUseful(others, c.members())
	next := *c
	next.setMembers(without(c.members(), worst)...)

	// holds always counts the owner, which is right only if it has an intact snapshot of this epoch.
	if l.head().Ballot != c.Ballot || l.local.Damaged {
		return false
	}

	// Two of the remaining replicas, or the only one, must hold the committed snapshot, and a majority must respond.
	if next.count(l.holds) < min(2, len(next.members())) || next.count(l.responsive) < next.majority() {
		return false
	}

	*c = next
	return true
}

// leastUseful returns the one of choices that members can best do without. It has the worst standing, then leaves the best
// spread, and then is the worst candidate for the workloads.
func (l *leader) leastUseful(choices, members []wire.CellID) wire.CellID {
	candidates := l.candidates()
	spreadWithout := func(id wire.CellID) volumes.Rating { return l.volumes.Rate(without(members, id), candidates) }
	place := func(id wire.CellID) uint { return uint(slices.Index(candidates, id)) } // an unlisted cell sorts last

	return slices.MaxFunc(choices, func(a, b wire.CellID) int {
		return cmp.Or(
			cmp.Compare(l.standing(a), l.standing(b)),
			spreadWithout(a).Compare(spreadWithout(b)),
			cmp.Compare(place(a), place(b)),
		)
	})
}
