package synchronous

import (
	"cmp"
	"slices"

	"colloid.net/ipc/blockpb"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/volumes"
)

// localVolume returns the ID of the volume that the local replica belongs to, or 0. A damaged replica may not know it any
// more, but this cell's last report does.
func (g *group) localVolume() uint64 {
	return cmp.Or(g.local.GetVolume(), g.reports[g.self].GetStatus().GetVolume())
}

// isObsolete reports whether the local replica can be deleted without any loss.
func (g *group) isObsolete() bool {
	volume := g.localVolume()
	current := g.current()
	if volume != 0 && g.removed[volume] {
		return true
	}

	hasUnknownContents := volume == 0 || g.local.Damaged || g.local.Diverged
	if hasUnknownContents || current.volume == 0 {
		return false
	}

	if volume != current.volume {
		// Another volume has taken the name. This one is deleted only if it is known never to have held data.
		// blockd reports a replica that it could not open as not formatted, whatever it holds.
		isOpen := g.local.Volume != 0 && g.local.Problem == ""
		return isOpen && !g.local.Formatted && !g.hasData(volume)
	}

	leader := g.leaderReport()

	// A clone may be all that is left of the volume, and all reports may date from before the disk was copied. Only an
	// invitation that names this cell's new ID shows that the volume has had a leader since.
	isOwn := func(m *blockpb.Member) bool { return m.Replica == g.local.Replica }
	if members := leader.GetStatus().GetMembers(); slices.ContainsFunc(members, isOwn) {
		isInvited := slices.Contains(leader.Invited, uint64(g.self))
		return g.triage.isClone(g.self) && isInvited && g.triage.canRebuild()
	}

	// A replica of the current volume is deleted once it hears no leader, and the leader reports that it is not wanted.
	isAbandoned := !g.local.HasLeader && g.since(g.hadLeader) >= retireDelay
	// hasCurrent also compares the generation. The leader's report says nothing about a replica of another one.
	if leader == nil || !g.hasCurrent() || !isAbandoned {
		return false
	}

	// Reports can be stale, so the leader's must be no older than what the replica itself has seen.
	isRecent := leader.Status.Term >= g.local.Term && leader.Status.MembersIndex >= g.local.MembersIndex
	isWanted := hasCell(leader.Status.Members, g.self) || slices.Contains(leader.Invited, uint64(g.self))
	return isRecent && !isWanted
}

// shouldJoin reports whether a leader wants a replica on this cell, which has none that works.
func (g *group) shouldJoin() bool {
	owner, _ := g.owner()
	isInvited := slices.Contains(g.leaderReport().GetInvited(), uint64(g.self))
	if owner == g.self || !isInvited {
		return false
	}

	current := g.current()
	switch own := g.localVolume(); {
	case g.local == nil:
		return true
	case own != 0 && own != current.volume: // joining must not replace another volume of the same name
		return false
	case g.local.Damaged && !g.triage.canRebuild():
		return false
	case g.local.Volume == 0:
		// blockd has not opened the replica. A join creates a missing one, replaces a damaged one, and leaves any other.
		return true
	}

	// blockd sets aside a replica that is damaged or predates a forced recovery, and joins with a new one.
	predatesRecovery := identityOf(g.local).recoveries() < current.recoveries()
	return g.local.Damaged || predatesRecovery
}

// shouldCreate reports whether this cell creates the volume. No cell may ever have had it, and a majority of the cells
// must answer, so that two sides of a partition do not both create it.
func (g *group) shouldCreate() bool {
	mayExist := g.Exists() || g.local.GetDamaged()
	search := volumes.Search{Kind: volumes.Synchronous, Name: g.name, Usable: g.usable}
	isNeeded := g.demand != nil && !mayExist
	if !isNeeded || !g.isMajority(g.alive) || g.volumes.FirstOwner(search) != g.self {
		g.chosen = 0
		return false
	}

	// The cells beyond a new partition count as alive for some seconds, so only fresh answers will do.
	g.chosen = cmp.Or(g.chosen, g.host.Now())
	hasAnswered := func(id wire.CellID) bool { return id == g.self || (g.alive(id) && g.member(id).Answered >= g.chosen) }
	if g.isMajority(hasAnswered) {
		return true
	}

	for m := range g.host.Members() {
		if !hasAnswered(m.ID) {
			g.config.Network.Probe(m.ID)
		}
	}

	g.wake(answerInterval)
	return false
}

// isMajority reports whether a condition holds for more than half of the cells that have not left.
func (g *group) isMajority(counts func(wire.CellID) bool) bool {
	balance := 0
	for m := range g.host.Members() {
		if counts(m.ID) {
			balance++
		} else if m.State != schema.Gone {
			balance--
		}
	}

	return balance > 0
}

func (g *group) firstUsable(cells []wire.CellID) wire.CellID {
	if i := slices.IndexFunc(cells, g.canReceive); i >= 0 {
		return cells[i]
	}
	return 0
}
