package move

import (
	"context"
	"fmt"
	"slices"

	"colloid.net/cli/accept"
	"colloid.net/cli/client"
	"colloid.net/cli/deploy"
	"colloid.net/cli/docker/hostsetup"
	"colloid.net/cli/exit"
	"colloid.net/cli/plan"
	"colloid.net/internal/hostaccess"
)

// A planCheck returns one kind of reasons against a move, and may add to its proposal. It changes nothing else. An error means that
// the check could not be made. The proposal's steps may be incomplete if the planner has refused them.
type planCheck func(*Move, context.Context, *client.Session, *proposal) ([]accept.Refusal, error)

// checks all run before the operator sees any refusal, so that one round of fixes is enough. What Docker alone shows, and what
// must still hold at the stop, belongs in survey.check instead.
var checks = []planCheck{
	(*Move).checkData,
	(*Move).checkPolicy,
	(*Move).checkRoot,
	(*Move).checkSudo,
	(*Move).checkDirectories,
	(*Move).checkEdge,
	(*Move).checkUnits,
	(*Move).checkUnrouted,
	(*Move).checkReach,
	(*Move).checkWebroots,
}

// checkData refuses sources that root cannot read.
func (m *Move) checkData(ctx context.Context, s *client.Session, p *proposal) ([]accept.Refusal, error) {
	problems := m.fillerOf(p.change, p.deployment).CheckImports(ctx, s)
	p.isUnreadable = len(problems) > 0
	return refusalsOf(problems...), nil
}

// checkSpace refuses data that does not fit. The members share the disk, so only their sum counts.
func (set *Set) checkSpace(ctx context.Context, s *client.Session, p *setProposal, d *deploy.Deployment) (_ []accept.Refusal, err error) {
	if slices.ContainsFunc(set.members, func(m *Move) bool { return m.proposal.isUnreadable }) {
		return nil, nil
	}

	p.space, err = set.first().fillerOf(p.change, d).MeasureSpace(ctx, s)
	if err != nil {
		return nil, exit.Wrap("measure Docker's data", err)
	}
	if shortage := p.space.Err(); shortage != nil && !set.first().Force {
		return refusalsOf(shortage.Error() + "\n  To try the copy anyway, add --force."), nil
	}
	return nil, nil
}

// checkPolicy refuses services that need more from host policy than the project's own containers already have.
func (m *Move) checkPolicy(ctx context.Context, s *client.Session, p *proposal) (refusals []accept.Refusal, _ error) {
	p.policy, refusals = deploy.DividePolicy(ctx, s, p.change.Steps, m.survey.hasPrivilege)
	return refusals, nil
}

// proposePolicy proposes the host policy for what the containers of all members already have.
func (set *Set) proposePolicy(ctx context.Context, s *client.Session, p *setProposal) {
	// The members' own statements may contradict each other, as two lowest ports do.
	needy := slices.DeleteFunc(slices.Clone(set.members), func(m *Move) bool { return len(m.proposal.policy) == 0 })
	if len(needy) == 1 {
		p.policy = needy[0].proposal.policy
	} else if len(needy) > 1 {
		p.policy, _ = deploy.DividePolicy(ctx, s, p.change.Steps, func(need hostaccess.Need) bool {
			return slices.ContainsFunc(needy, func(m *Move) bool { return m.survey.hasPrivilege(need) })
		})
	}

	for _, m := range set.members {
		for _, port := range m.hostPorts {
			p.policy = with(p.policy, fmt.Sprint("allow_host_port ", port))
		}
	}
}

// checkRoot refuses an operator who could not complete the move's changes to this host.
func (m *Move) checkRoot(ctx context.Context, _ *client.Session, _ *proposal) ([]accept.Refusal, error) {
	if err := hostsetup.CheckRoot(ctx, m.app); err != nil {
		return []accept.Refusal{accept.Because(err)}, nil
	}
	return nil, nil
}

// checkEdge proposes an edge for the project's routes, and refuses one that could not start.
func (m *Move) checkEdge(_ context.Context, _ *client.Session, p *proposal) ([]accept.Refusal, error) {
	hasRoutes := slices.ContainsFunc(p.change.Steps, func(st *plan.Step) bool { return len(st.Spec.Ingress) > 0 })
	p.needsEdge = hasRoutes && !plan.HasEdge(p.change.Status)
	if !p.needsEdge {
		return nil, nil
	}
	return refusalsOf(m.edgeObstacles()...), nil
}
