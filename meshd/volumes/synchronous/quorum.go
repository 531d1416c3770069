package synchronous

import (
	"slices"

	"colloid.net/ipc/blockpb"
	"colloid.net/meshd/mesh/wire"
)

// quorum decides whether some members of a volume can elect an owner and commit its writes without the others.
//
// A volume with two voters has a third vote, which at most one of them can use; see docs/design/casting-vote.md. That vote also
// exists for a moment while the number of voters changes from or to two, and then counts in every majority too.
type quorum struct {
	voters []*blockpb.Member
	// casts reports whether the casting vote counts for a voter. It is nil if the volume has none.
	casts func(*blockpb.Member) bool
}

// quorumOf returns the quorum of the configuration that a replica, which may be nil, knows. The casting vote counts for any voter,
// as it does after a handover to that voter.
func quorumOf(s *blockpb.Status) quorum {
	q := quorum{voters: slices.DeleteFunc(slices.Clone(s.GetMembers()), func(m *blockpb.Member) bool { return !m.Voter })}
	if s.GetCastingVote() != nil {
		q.casts = func(*blockpb.Member) bool { return true }
	}
	return q
}

// commitQuorum returns the quorum with which a leader commits now. The casting vote counts only if that leader holds it.
func commitQuorum(leader *blockpb.Status) quorum {
	return quorumOf(leader).castingFor(func(m *blockpb.Member) bool { return m.Replica == leader.Replica && leader.CastingVote.Held })
}

// quorum returns the quorum that applies after a failure. The casting vote counts for a voter that may be able to win it.
func (g *group) quorum() quorum {
	return quorumOf(g.configuration()).castingFor(func(m *blockpb.Member) bool {
		vote := g.reports[wire.CellID(m.Cell)].GetStatus().GetCastingVote()
		return vote != nil && !vote.Denied
	})
}

func (q quorum) castingFor(casts func(*blockpb.Member) bool) quorum {
	if q.casts != nil {
		q.casts = casts
	}
	return q
}

// size returns the number of replicas that vote.
func (q quorum) size() int { return len(q.voters) }

// count returns the number of voting replicas for which a condition holds.
func (q quorum) count(holds func(*blockpb.Member) bool) (n int) {
	for _, m := range q.voters {
		if holds(m) {
			n++
		}
	}
	return n
}

// isMajority reports whether the voters for which a condition holds have more than half of the votes.
func (q quorum) isMajority(holds func(*blockpb.Member) bool) bool {
	votes, all := q.count(holds), q.size()
	if q.casts != nil {
		all++
		votes += min(1, q.count(func(m *blockpb.Member) bool { return holds(m) && q.casts(m) }))
	}
	return votes > all/2
}

// survives reports whether the volume would go on by itself after the loss of one cell, if all others worked.
func (q quorum) survives(cell wire.CellID) bool {
	return q.isMajority(func(m *blockpb.Member) bool { return wire.CellID(m.Cell) != cell })
}

// survivesAnyLoss reports whether the volume fails over by itself, whichever voter owns it.
func (q quorum) survivesAnyLoss() bool {
	return q.size() > 0 && q.count(func(m *blockpb.Member) bool { return q.survives(wire.CellID(m.Cell)) }) == q.size()
}

// isProtected reports whether a leader's voters give the protection that their number promises. Two must both have every commit
// and an unused casting vote, and more must have got rid of that vote.
func isProtected(leader *blockpb.Status) bool {
	if quorumOf(leader).size() == 2 {
		return leader.CastingVote.GetProtected()
	}
	return leader.GetCastingVote() == nil
}
