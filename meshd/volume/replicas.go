package volume

import (
	"cmp"
	"slices"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/workload"
)

const (
	learnerTimeout = 5 * time.Second  // for a new replica to answer
	shunTime       = 20 * time.Second // before a cell that failed is tried again
	sealTimeout    = 10 * time.Minute // for the instances to stop and the last delta to arrive
)

// standing says how urgently a replica should be replaced.
type standing uint8

const (
	sound standing = iota
	drained
	failed
	leaving
)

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

// usable reports whether a cell may receive the volume.
func (l *leader) usable(id wire.CellID) bool {
	m, p := l.member(id), l.peers[id]
	return id != l.self && m.InService && !m.Closed && (p == nil || !l.recent(p.shunned, shunTime))
}

// spare returns the best cell outside the replica set, or 0. Cells that can run the workload come first.
func (l *leader) spare() wire.CellID {
	var best wire.CellID
	for _, id := range slices.Concat(l.candidates(), l.ranked()) {
		if !l.saved.Config.has(id) && l.usable(id) && (best == 0 || l.lastFailure(id) < l.lastFailure(best)) {
			best = id
		}
	}
	return best
}

func (l *leader) lastFailure(id wire.CellID) clock.Instant {
	if p := l.peers[id]; p != nil {
		return p.shunned
	}
	return 0
}

func (l *leader) chooseLearner() {
	c, before := &l.saved.Config, l.learner
	if l.learner != 0 && l.since(l.peer(l.learner).healthy) > learnerTimeout {
		l.peer(l.learner).shunned = l.host.Now()
	}
	switch {
	case l.move.to != 0 && !c.has(l.move.to):
		l.learner = l.move.to
	case c.count(func(id wire.CellID) bool { return l.standing(id) == sound }) >= int(c.Factor):
		l.learner = 0
	case l.learner == 0 || c.has(l.learner) || !l.usable(l.learner):
		l.learner = l.spare()
	}
	if l.learner != 0 && l.learner != before {
		l.peers[l.learner] = &peer{healthy: l.host.Now(), shunned: l.lastFailure(l.learner)}
	}
}

// policy returns the failover policy for the current replica set.
func (l *leader) policy() workload.Failover {
	c := &l.saved.Config
	switch {
	case l.demand == nil:
		return c.Policy
	case l.demand.policy != workload.FailoverDefault:
		return l.demand.policy
	case min(len(c.members()), int(c.Factor)) >= 3:
		return workload.FailoverQuorum
	}
	return workload.FailoverAP
}

// reconfigure makes at most one change to the config.
func (l *leader) reconfigure() {
	c := l.saved.Config
	members, policy := c.members(), l.policy()
	agreed := c.count(func(id wire.CellID) bool { return l.responsive(id) && l.current(id) })
	switch {
	case c.Extended != l.needsExtension():
		c.Extended = !c.Extended
	case l.demand != nil && c.Factor != l.demand.factor:
		c.Factor = l.demand.factor
	case policy != c.Policy && (agreed == len(members) || c.Policy != workload.FailoverAP && agreed >= c.majority()):
		// A replica that still has the ap failover policy could take over alone, so a change from ap waits for all
		// replicas.
		c.Policy = policy
	case c.exclusive() && !c.Sole:
		c.Sole = true
	case l.shrink(&c):
	case l.mayAdd():
		c.setMembers(append(members, l.learner)...)
	default:
		return
	}
	if c.Replicas != l.saved.Config.Replicas {
		l.logf(controller.LevelInfo, "replicas are now %v", c.members())
	}
	c.Version++
	c.Sole = c.Sole && c.exclusive()
	l.want.Config = c
}

// mayAdd reports whether the learner has a complete snapshot of this epoch. It need not be the newest, or a slow
// learner would never catch up with a busy volume.
func (l *leader) mayAdd() bool {
	c := &l.saved.Config
	return l.learner != 0 && len(c.members()) < replicasMax && l.responsive(l.learner) &&
		(l.holds(l.learner) || c.count(l.holds) >= 2 && l.peer(l.learner).ack.Head.Ballot == c.Ballot)
}

// shrink removes the least useful replica, if the set is too large or that replica is leaving without a replacement.
func (l *leader) shrink(c *config) bool {
	others := slices.DeleteFunc(slices.Clone(c.members()), func(id wire.CellID) bool { return id == l.self || id == l.move.to })
	isLeaving := func(id wire.CellID) bool { return l.standing(id) == leaving }
	if len(others) == 0 || len(c.members()) <= int(c.Factor) && (l.learner != 0 || c.count(isLeaving) == 0) {
		return false
	}
	if l.move.to != 0 && len(c.members()) == int(c.Factor)+1 && c.has(l.move.to) {
		return false // the next owner decides, and usually removes this cell
	}
	candidates := l.candidates()
	worst := slices.MaxFunc(others, func(a, b wire.CellID) int {
		return cmp.Or(cmp.Compare(l.standing(a), l.standing(b)),
			cmp.Compare(uint(slices.Index(candidates, a)), uint(slices.Index(candidates, b))))
	})
	next := *c
	next.setMembers(slices.DeleteFunc(slices.Clone(c.members()), func(id wire.CellID) bool { return id == worst })...)
	if l.head().Ballot != c.Ballot || l.local.Damaged || next.count(l.holds) < min(2, len(next.members())) ||
		next.count(l.responsive) < next.majority() {
		return false
	}
	*c = next
	return true
}

// move is a planned change of owner. The target first unpacks a fresh snapshot while the instances run. Then the owner
// seals the volume, the target copies the last delta, and the owner wins the next epoch on the target's behalf.
type move struct {
	to      wire.CellID
	since   clock.Instant // start of the current phase
	request uint64
	precopy Position // the snapshot that the target must unpack before the instances stop
	sealing bool
}

// destination returns the cell that should own the volume instead of this one, or 0.
func (l *leader) destination() wire.CellID {
	if runner := l.host.Helper("runnerd"); runner.Expected && !runner.Working() && !l.move.sealing {
		return 0 // the instances could not be stopped
	}
	target := l.target()
	if target != 0 && l.usable(target) {
		return target
	}
	if target != 0 && target != l.self && l.member(l.self).Closed { // the first choice failed, but this cell must be emptied
		for _, id := range l.candidates() {
			if l.usable(id) {
				return id
			}
		}
	}
	unpackFailed := !l.open() && l.local.Problem != ""
	if !unpackFailed && (l.demand != nil || !l.member(l.self).Closed) {
		return 0
	}
	for _, id := range l.saved.Config.members() {
		if l.usable(id) && l.responsive(id) {
			return id
		}
	}
	return l.spare()
}

func (l *leader) planMove() {
	m, now := &l.move, l.host.Now()
	if m.sealing {
		p := l.peer(m.to)
		if !l.usable(m.to) || !l.responsive(m.to) || l.since(m.since) > sealTimeout ||
			l.since(m.since) > learnerTimeout && !l.readyToHandOver() && (p.ack.Failing || !l.sealed() && l.local.Problem != "") {
			l.logf(controller.LevelWarning, "the move to cell %v failed; resuming here", m.to)
			p.shunned, *m = now, move{}
		}
		return
	}
	if m.to != 0 && l.peer(m.to).ack.Failing && !l.peer(m.to).ack.Staged && l.since(m.since) > learnerTimeout {
		l.peer(m.to).shunned = now
	}
	// A move that is making progress does not start over just because the first choice may be tried again.
	if to := l.destination(); to != m.to && (to == 0 || m.to == 0 || !l.usable(m.to) || l.lastFailure(to) == 0) {
		*m = move{to: to, since: now}
	}
	if m.to == 0 || !l.leased() || l.local.Replacing || !l.synced() || !l.settled() || !l.saved.Config.has(m.to) {
		return
	}
	ack := &l.peer(m.to).ack
	if !ack.Staged || !l.responsive(m.to) {
		return
	}
	if m.request == 0 {
		m.request = uint64(now)
	}
	if m.precopy.Number == 0 && (l.local.Served == m.request || !l.open()) {
		m.precopy = l.head().Position
	}
	if m.precopy.Number != 0 && !ack.Head.before(m.precopy) {
		m.sealing, m.since, m.request = true, now, m.request+1
	}
}

func (l *leader) sealed() bool {
	return l.move.sealing && l.local.Served == l.move.request && l.local.Open == 0
}

func (l *leader) readyToHandOver() bool {
	return l.sealed() && l.peer(l.move.to).ack.Head == l.head() && l.peer(l.move.to).ack.Staged
}
