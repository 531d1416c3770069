package synchronous

import (
	"slices"

	"colloid.net/ipc/blockpb"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// A host that shuts down says so in its host key, and keeps each replica until the volume can do without it. The leader decides
// that, because two followers that stop together would each count on the other. It also names the relays that have to stay.

// relaysMax keeps a cell's list of relays within the size of a value. It allows one relay for each follower of five replicas.
const relaysMax = 4

// isStopping reports whether a cell is shutting down and its instances have exited. schema.FlagShuttingDown cannot replace it:
// that flag is already set while the instances save their data, for which they need the other replicas.
func (c *Driver) isStopping(cell wire.CellID) bool { return c.hosts[cell].GetStopping() }

// isShuttingDown reports whether this cell's runnerd has begun to stop all instances.
func (c *Driver) isShuttingDown() bool {
	return c.member(c.self).Contact.Flags&schema.FlagShuttingDown != 0
}

// isGoing reports whether a member is about to be lost to a shutdown. A relay takes with it the members that are reached through it.
func (c *Driver) isGoing(m *blockpb.Member) bool {
	cell := wire.CellID(m.Cell)
	return c.isStopping(cell) || c.isStopping(c.config.Network.RelayTo(cell))
}

// remains reports whether the leader can still count on a member when the stopping cells are off.
func (l *leader) remains(m *blockpb.Member) bool { return m.Voter && m.Responding && !l.isGoing(m) }

// dispensable returns the stopping cells among the voters, if the remaining voters are a majority.
func (l *leader) dispensable() (cells []uint64) {
	for _, m := range l.local.Members {
		if m.Voter && l.isStopping(wire.CellID(m.Cell)) && commitQuorum(l.local).isMajority(l.remains) {
			cells = append(cells, m.Cell)
		}
	}
	return cells
}

// neededRelays returns the cells through which the volumes that are mounted here reach their voters, in ascending order.
// A relay is listed before it shuts down, so that it cannot exit before this cell has reacted. It is then taken off the
// list as soon as the remaining voters are a majority.
func (c *Driver) neededRelays() (relays []uint64) {
	for _, g := range c.groups {
		if g.lead == nil || !g.local.GetAttached() {
			continue
		}

		hasMajority := commitQuorum(g.local).isMajority(g.lead.remains)
		for _, m := range g.local.Members {
			relay := c.config.Network.RelayTo(wire.CellID(m.Cell))
			mayExit := c.isStopping(relay) && hasMajority
			if relay != 0 && m.Voter && !mayExit {
				relays = append(relays, uint64(relay))
			}
		}
	}

	slices.Sort(relays)
	relays = slices.Compact(relays)
	return relays[:min(len(relays), relaysMax)]
}

// commandRelaying tells blockd whether a host that still runs its instances needs this one as a relay.
func (c *Driver) commandRelaying() {
	isNeeded := false
	for cell, host := range c.hosts {
		if slices.Contains(host.Relays, uint64(c.self)) && c.alive(cell) && !host.Stopping {
			isNeeded = true
		}
	}
	if c.blockd == nil || isNeeded == c.isRelaying {
		return
	}

	if c.config.SetRelaying(isNeeded) {
		c.isRelaying = isNeeded
	} else {
		c.tickAfter(stagger)
	}
}

// shouldExcusePeer reports whether the leader should take the casting vote, which makes a stopping or slow voter dispensable.
func (l *leader) shouldExcusePeer() bool {
	if l.local.CastingVote == nil || l.isStopping(l.self) {
		return false
	}

	voters := quorumOf(l.local)
	if voters.count(l.isGoing) > 0 {
		return true
	}
	if voters.count(l.isSlowSpare) == 0 {
		return false
	}

	// An owner that is about to leave needs its spare, however slow that is.
	return l.destination == 0 && !l.isShuttingDown()
}

// isNeeded reports whether a shutdown of this host has to wait for the volume. It is already true before the shutdown, so that
// blockd cannot exit before meshd has reacted.
func (t triage) isNeeded() bool {
	isOwnVote := func(m *blockpb.Member) bool { return m.Voter && wire.CellID(m.Cell) == t.self }
	if !slices.ContainsFunc(t.local.Members, isOwnVote) || !t.mayBeUsedElsewhere() {
		return false
	}

	// The other of two replicas can take over only through a handover.
	leads := t.local.Leading && t.lead != nil
	if leads && !t.quorum().survives(t.self) && t.lead.successor() == 0 {
		return false
	}

	// Without a leader, nothing can be written. A short silence may be an election, or a restart of the owner's blockd.
	if !t.local.HasLeader && t.since(t.hadLeader) >= silenceMax {
		return false
	}

	return !slices.Contains(t.leaderReport().GetDispensable(), uint64(t.self))
}

// mayBeUsedElsewhere reports whether another host has mounted the volume, or may be about to take it over.
func (t triage) mayBeUsedElsewhere() bool {
	owner, report := t.owner()
	if t.demand == nil && !report.GetStatus().GetAttached() {
		return false
	}

	return slices.ContainsFunc(t.local.Members, func(m *blockpb.Member) bool {
		cell := wire.CellID(m.Cell)
		mayTakeOver := m.Voter && t.alive(cell) && !t.waitsForOwner()
		mayOwn := cell == owner || mayTakeOver
		return mayOwn && cell != t.self && !t.isStopping(cell)
	})
}
