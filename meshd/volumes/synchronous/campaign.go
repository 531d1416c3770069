package synchronous

import (
	"cmp"
	"slices"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/blockpb"
	"colloid.net/meshd/mesh/wire"
)

// shouldCampaign reports whether the local replica should try to become the leader. All voters try in the end, because
// only one with all committed entries can win. If the winner cannot run the workload, it hands over.
func (g *group) shouldCampaign() bool {
	// An owner that hands over must not disturb its successor's election, which takes seconds if either disk is slow.
	owner, _ := g.owner()
	staysOwner := owner == g.self && !g.isMoving() && !g.isStopping(g.self)

	switch {
	case g.local.HasLeader || g.isBehind(g.local):
		return false
	case g.local.CastingVote != nil && g.triage.isClone(g.self): // it could win the ticket of its original
		return false
	case owner == 0 || staysOwner: // this cell displaces no owner
		return true
	case g.promotedIn == g.epoch(): // an operator has asked for it
		return true
	case !hasCell(g.members(), g.self):
		return false
	case g.waitsForOwner() && !g.departed(owner): // no_failover is set, and the owner may return
		return false
	case g.since(g.hadLeader) < g.triage.ownersGrace(): // saves ranking the cells
		return false
	}

	// The replicas take turns.
	turn := time.Duration(g.triage.rank(owner)) * g.distances.campaignTurn()
	return g.since(g.hadLeader) >= g.triage.ownersGrace()+turn
}

// isLeaderUnattended reports whether the local replica follows a leader whose cell seems to be dead. Only that cell's meshd is
// down then. No election would replace the leader, and no host sends visitors to its workloads.
func (t triage) isLeaderUnattended() bool {
	if !t.local.GetHasLeader() || t.local.Leading || t.demand == nil {
		return false
	}

	isDead := func(m *blockpb.Member) bool { return m.Voter && !t.alive(wire.CellID(m.Cell)) }
	return t.leaderReport() == nil && slices.ContainsFunc(t.local.Members, isDead)
}

// shouldRequestHandover reports whether this cell should ask such a leader for the volume. That is a failover, with the same
// delays. Unlike an election, it stops workloads that may still work, so only a cell that can run them asks.
func (t triage) shouldRequestHandover() bool {
	owner, _ := t.owner()
	if t.unattended == 0 || owner == 0 || t.member(owner).Restarting {
		return false
	}
	if t.waitsForOwner() && !t.departed(owner) && t.promotedIn != t.epoch() {
		return false
	}

	turn := time.Duration(t.rank(owner)) * t.distances.campaignTurn()
	isDue := t.since(t.unattended) >= t.ownersGrace()+turn || t.promotedIn == t.epoch()
	return isDue && t.canRun()
}

// canRun reports whether this cell could run the volume's workloads.
func (t triage) canRun() bool {
	return t.usable(t.self) && !t.isStopping(t.self) && slices.Contains(t.candidates(), t.self)
}

// ownersGrace returns how long the owner may take to lead again, after the local replica has reported it as silent.
func (t triage) ownersGrace() time.Duration {
	owner, report := t.owner()
	if t.departed(owner) || report.Status.Damaged {
		return 0 // it will never lead again
	}
	if owner == t.self {
		return silenceMax // its handover has failed, and the workload is already stopped
	}

	// failover_after counts from the owner's last message, and blockd has taken a part of it to notice the silence.
	grace := time.Duration(t.failoverAfter()-workload.SyncFailoverAfterMin) * time.Second

	// However short that is, an owner that seems to work, or has announced a restart, gets the time to start blockd.
	m := t.member(owner)
	hasFailed := !t.alive(owner) || m.Suspected || !works(report)
	if !hasFailed || m.Restarting {
		return max(grace, silenceMax)
	}

	return grace
}

// failoverAfter returns the setting in effect, in seconds.
func (g *group) failoverAfter() uint32 {
	if g.demand == nil {
		return workload.SyncFailoverAfterDefault
	}
	return g.demand.FailoverAfter
}

func (g *group) waitsForOwner() bool {
	return g.demand != nil && g.demand.Policy == workload.FailoverNone
}

// rank returns the number of live voters that are better placed than this cell to succeed the owner.
func (t triage) rank(owner wire.CellID) (better int) {
	candidates := t.heirs()
	place := func(id wire.CellID) uint { return uint(slices.Index(candidates, id)) } // an unlisted cell sorts last
	for _, m := range t.local.Members {
		id := wire.CellID(m.Cell)
		isBetter := cmp.Or(cmp.Compare(place(id), place(t.self)), cmp.Compare(id, t.self)) < 0
		isRival := m.Voter && id != owner && t.alive(id)
		if isRival && isBetter {
			better++
		}
	}

	return better
}
