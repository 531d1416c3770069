package synchronous

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"colloid.net/ipc/blockpb"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/volumes"
)

const (
	// rebuildDelay is how long a replica may be silent before a spare cell replaces it.
	rebuildDelay = time.Minute
	// shunTime is how long a cell that failed counts as worse than others.
	shunTime = 5 * time.Minute
)

// leader is the owner's state during one term.
type leader struct {
	*group
	term     uint64
	elected  clock.Instant
	factor   int
	invited  []wire.CellID                 // the cells that should have a replica
	answers  map[wire.CellID]clock.Instant // when each cell last responded, or was first invited
	mountsOK clock.Instant                 // when the volume was last mounted, or had no problem
	scrub    uint64                        // see blockpb.Desired

	fastAt clock.Instant // when its disk was last no reason to leave

	move
	stalled move // the last move whose destination has not taken over
}

// updateLeader plans the replica set and the next owner. The plan outlasts the leadership until another cell is known to
// own the volume, so that the workload does not start again in the middle of a handover.
func (g *group) updateLeader() {
	now := g.host.Now()
	owner, _ := g.owner()
	switch {
	case !g.hasCurrent() || (!g.local.Leading && owner != g.self):
		g.lead = nil
		return
	case !g.local.Leading:
		return
	case g.lead == nil || g.lead.term != g.local.Term:
		g.lead = &leader{group: g, term: g.local.Term, elected: now, answers: map[wire.CellID]clock.Instant{}, mountsOK: now, fastAt: now,
			stalled: g.lead.failedMove()}
		g.log(controller.LevelInfo, "leading a volume", "term", g.local.Term, "reason", "a majority of its voters has elected this host")
	}

	// All was well until the event that has caused this step, however long ago the last step was.
	l := g.lead
	if g.wasSettled {
		clear(l.answers)
		l.mountsOK = now
		l.fastAt = now
	}

	// A member that is new to this leader counts as having just answered. A cell that is no longer wanted stays known
	// as failing until shunTime has passed.
	for _, m := range g.local.Members {
		if cell := wire.CellID(m.Cell); m.Responding || l.answers[cell] == 0 {
			l.answers[cell] = now
		}
	}

	maps.DeleteFunc(l.answers, func(cell wire.CellID, last clock.Instant) bool {
		return g.since(last) > shunTime && !hasCell(g.local.Members, cell) && !slices.Contains(l.invited, cell)
	})

	// Damage to the file system is on every replica, so a move would only interrupt its repair.
	isIncomplete := g.local.FileSystem == blockpb.FileSystem_FILE_SYSTEM_INCOMPLETE
	needsRepair := g.local.Reserved || isIncomplete || g.local.FileSystem == blockpb.FileSystem_FILE_SYSTEM_CORRUPT

	// A volume leaves a full disk only for one with space, or it would go back and forth; see shouldLeaveFullDisk.
	lacksSpace := g.local.ShortCell != 0
	failsToMount := !g.local.Serving && g.local.Problem != ""
	if !failsToMount || needsRepair || lacksSpace {
		l.mountsOK = now
	}

	l.updateFactor()
	l.watchDisk()
	l.planMove()
	l.chooseReplicas()
	l.planScrub()
}

// failing reports whether a cell has been silent for long although it should have a replica.
func (l *leader) failing(cell wire.CellID) bool {
	last, known := l.answers[cell]
	return known && l.since(last) > rebuildDelay
}

// memberOn returns the member that is the replica which a cell reports, or nil.
func (l *leader) memberOn(cell wire.CellID) *blockpb.Member {
	if l.triage.isClone(cell) {
		return nil
	}

	replica := l.reports[cell].GetStatus().GetReplica()
	if i := slices.IndexFunc(l.local.Members, func(m *blockpb.Member) bool { return m.Replica == replica }); i >= 0 {
		return l.local.Members[i]
	}
	return nil
}

// updateFactor sets the number of replicas that the volume should have. An unused volume keeps its number.
func (l *leader) updateFactor() {
	l.factor = cmp.Or(l.requestedFactor(), l.factor, quorumOf(l.local).size()) // learners may be replacements
}

// chooseReplicas keeps the replicas that work, adds spare cells, and fills up with replicas that are down or drained.
// Those still count, so that a cell that is only rebooting never shrinks the majority.
func (l *leader) chooseReplicas() {
	present := l.presentReplicas()
	sound := slices.DeleteFunc(slices.Clone(present), func(cell wire.CellID) bool {
		return l.failing(cell) || l.member(cell).Drained || l.isCramped(cell, present)
	})

	invited := []wire.CellID{l.self}
	factor := l.factor
	if l.destination != 0 {
		invited = append(invited, l.destination)
		// A destination without a replica gets an extra place, so that the move displaces no replica. Once invited, it
		// counts as present, so isEnlarged keeps that place in later calls.
		needsReplica := !slices.Contains(present, l.destination)
		isEnlarged := len(l.invited) > factor
		if needsReplica || isEnlarged {
			factor++ // the next owner removes the extra replica
		}
	}

	invited = l.volumes.Retain(invited, sound, factor)
	invited = l.addSpares(invited, factor, l.usable)
	invited = l.volumes.Retain(invited, present, factor)
	if !l.local.Formatted {
		// A new volume waits for its voters. A drained cell keeps the replicas of older volumes that have nowhere
		// else to go, so it can take this one on the same terms.
		invited = l.addSpares(invited, min(factor, 3), l.canStore)
	}

	for _, cell := range invited {
		// A cell that never answers counts as silent since its invitation.
		l.answers[cell] = cmp.Or(l.answers[cell], l.host.Now())
	}

	slices.Sort(invited)
	if !slices.Equal(invited, l.invited) {
		l.invited = invited
		l.log(controller.LevelInfo, "changing the replicas of a volume", "cells", invited)
	}
}

// presentReplicas returns the members and the invited cells, except those that are leaving or have left. The order decides
// who loses its place in a surplus: a learner that has not caught up, or else the most distant replica.
//
// Votes follow the invitations after a delay. A learner that was invited and has caught up therefore ranks as a voter, and
// an invited cell wins a tie. Otherwise two replicas could take turns for ever.
func (l *leader) presentReplicas() []wire.CellID {
	var invitedVoters, futureVoters, otherVoters, learners []wire.CellID
	for _, m := range l.local.Members {
		cell := wire.CellID(m.Cell)
		isInvited := slices.Contains(l.invited, cell)
		switch {
		case isInvited && m.Voter:
			invitedVoters = append(invitedVoters, cell)
		case isInvited && m.Current:
			futureVoters = append(futureVoters, cell)
		case m.Voter:
			otherVoters = append(otherVoters, cell)
		default:
			learners = append(learners, cell)
		}
	}

	voters := slices.Concat(invitedVoters, futureVoters, otherVoters)
	slices.SortStableFunc(voters, func(a, b wire.CellID) int { return cmp.Compare(l.distanceTo(a), l.distanceTo(b)) })
	return slices.DeleteFunc(slices.Concat(voters, learners, l.invited), func(cell wire.CellID) bool {
		return l.departed(cell) || l.member(cell).State == schema.Leaving
	})
}

func (l *leader) distanceTo(cell wire.CellID) int { return distanceClass(l.roundTrip(l.self, cell)) }

// spare returns the best usable cell for a replica beside the given ones, or 0.
func (l *leader) spare(members []wire.CellID, usable func(wire.CellID) bool) wire.CellID {
	search := volumes.Search{
		Kind:     volumes.Synchronous,
		Name:     l.name,
		Usable:   func(cell wire.CellID) bool { return usable(cell) && !l.failing(cell) },
		Distance: l.distanceTo,
	}
	return l.volumes.Spare(search, members)
}

// addSpares adds usable cells to members until there are enough, or none is left.
func (l *leader) addSpares(members []wire.CellID, enough int, usable func(wire.CellID) bool) []wire.CellID {
	for len(members) < enough {
		cell := l.spare(members, usable)
		if cell == 0 {
			break
		}
		members = append(members, cell)
	}
	return members
}

// command adds the leader's part to a command.
func (l *leader) command(d *blockpb.Desired) {
	replicas := l.replicas()
	isComplete := true
	for _, cell := range l.invited {
		report := l.reports[cell]
		if !slices.Contains(replicas, cell) || report.Status.Replica == 0 || l.triage.isClone(cell) {
			isComplete = false
			continue
		}
		d.Members = append(d.Members, &blockpb.Member{Replica: report.Status.Replica, Cell: uint64(cell), Voter: true})
	}

	// Until every invited cell has a replica, the list is too short, and could drop a voter before its replacement exists.
	for _, m := range quorumOf(l.local).voters {
		isWanted := slices.ContainsFunc(d.Members, func(other *blockpb.Member) bool { return other.Replica == m.Replica })
		if !isWanted && !isComplete {
			d.Members = append(d.Members, &blockpb.Member{Replica: m.Replica, Cell: m.Cell, Voter: true})
		}
	}

	d.ExcusePeer = l.shouldExcusePeer()
	d.Successor = l.successor()
	d.Scrub = l.scrub
	if l.handingOver {
		d.Transfer = l.memberOn(l.destination).GetReplica()
		d.Abort = l.isEvacuationOverdue()
	}
}

// successor returns the replica that should take over if this host shuts down, or 0.
func (l *leader) successor() uint64 {
	if l.waitsForOwner() {
		return 0
	}

	// Transfers to two replicas would cancel each other.
	if l.handingOver {
		return l.memberOn(l.destination).GetReplica()
	}

	// A voter that lags catches up during the transfer, which is still much quicker than waiting for failover_after.
	// One of two may be far behind, and could not take over later either.
	var lagging uint64
	for _, cell := range l.triage.heirs() {
		m := l.memberOn(cell)
		isVoting := m.GetVoter() && m.Responding
		switch {
		case cell == l.self || !isVoting || !l.usable(cell):
		case m.Current:
			return m.Replica
		case l.local.CastingVote == nil || l.isClose(m):
			lagging = cmp.Or(lagging, m.Replica)
		}
	}

	return lagging
}
