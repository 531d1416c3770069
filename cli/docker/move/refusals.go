package move

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"colloid.net/cli/accept"
	"colloid.net/cli/client"
	"colloid.net/cli/deploy"
	"colloid.net/cli/docker/hostsetup"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/cli/plan"
)

// AcceptNames are the refusals of a move that an operator may lift.
var AcceptNames = []accept.Name{
	accept.DockerUser,
	accept.Firewall,
	accept.NoUpdates,
	accept.LocalLogs,
	accept.NoBackup,
	accept.StaleDirectory,
}

// A planCheck returns one kind of reasons against a move, and may add to its proposal. It changes nothing else. An error means that
// the check could not be made. The proposal's steps may be incomplete if the planner has refused them.
type planCheck func(*Move, context.Context, *client.Session, *proposal) ([]accept.Refusal, error)

// checks all run before the operator sees any refusal, so that one round of fixes is enough. What Docker alone shows, and what
// must still hold at the stop, belongs in survey.check instead.
var checks = []planCheck{
	(*Move).checkData,
	(*Move).checkPolicy,
	(*Move).checkRoot,
	(*Move).checkEdge,
	(*Move).checkReach,
	(*Move).checkFirewall, // after checkReach
}

// propose returns the plan for a goal, unless a refusal stands. It changes nothing.
func (m *Move) propose(ctx context.Context, s *client.Session, goal plan.Goal, d *deploy.Deployment) (p proposal, err error) {
	p.deployment = d
	p.change, err = deploy.Propose(s, goal)
	if err != nil {
		return p, m.WithRefusals(err)
	}

	refusals := slices.Concat(m.survey.refusals, p.change.Refusals())
	for _, check := range checks {
		found, err := check(m, ctx, s, &p)
		if err != nil {
			return p, m.refusalWith(refusals, err)
		}
		refusals = append(refusals, found...)
	}

	// The hosts judge only a complete plan.
	isComplete := p.change.Refusal() == nil
	if isComplete {
		p.change, err = deploy.Prepare(s, goal)
		if err != nil {
			return p, m.refusalWith(refusals, err)
		}
	}

	if err := m.refusal(m.app.Unaccepted(refusals)); err != nil {
		return p, err
	}

	// The operator has just lifted the planner's refusal, which may change the plan.
	if !isComplete {
		p.change, err = deploy.Prepare(s, goal)
	}
	return p, err
}

// WithRefusals adds the refusals that Find has gathered to an error that keeps the caller from reaching Run.
func (m *Move) WithRefusals(err error) error {
	if err == nil {
		return nil
	}
	return m.refusalWith(m.survey.refusals, err)
}

// refusalWith lists an error among those refusals that no flag has lifted. The error may well be their consequence.
func (m *Move) refusalWith(refusals []accept.Refusal, err error) error {
	refusals = m.standing(refusals)
	if len(refusals) == 0 || errors.Is(err, context.Canceled) {
		return err
	}

	message := strings.TrimSuffix(err.Error(), "\nnothing was written")
	return m.refusal(append(refusals, accept.Refusal{Message: message}))
}

// standing returns the refusals that the operator has not lifted. It asks no question.
func (m *Move) standing(refusals []accept.Refusal) []accept.Refusal {
	return slices.DeleteFunc(slices.Clone(refusals), func(r accept.Refusal) bool { return m.app.Accepted.Has(r.Name) })
}

// refusal returns the error for some refusals, or nil if there are none.
func (m *Move) refusal(refusals []accept.Refusal) error {
	if len(refusals) == 0 {
		return nil
	}

	var messages []string
	for _, r := range refusals {
		messages = append(messages, output.Message(r.String()))
	}
	last := "cannot move " + m.Project.Spelling + " from Docker, so nothing was changed"
	return &exit.Error{Code: exit.Usage, Lines: append(output.Group(messages...), last)}
}

// lateRefusal returns an error if a survey after the plan has found a reason not to go on.
func (m *Move) lateRefusal() error {
	if refusals := m.standing(m.survey.refusals); len(refusals) > 0 {
		return exit.Errorf(exit.Failed, "%s", refusals[0])
	}
	return nil
}

// refusalsOf returns refusals that nothing lifts.
func refusalsOf(messages ...string) (refusals []accept.Refusal) {
	for _, message := range messages {
		refusals = append(refusals, accept.Refusal{Message: message})
	}
	return refusals
}

// checkData refuses sources that root cannot read, or that do not fit.
func (m *Move) checkData(ctx context.Context, s *client.Session, p *proposal) (_ []accept.Refusal, err error) {
	filler := m.fillerOf(p.change, p.deployment)
	if problems := filler.CheckImports(ctx, s); len(problems) > 0 {
		return refusalsOf(problems...), nil
	}

	p.space, err = filler.MeasureSpace(ctx, s)
	if err != nil {
		return nil, exit.Wrap("measure Docker's data", err)
	}
	if shortage := p.space.Err(); shortage != nil && !m.Force {
		return refusalsOf(shortage.Error() + "\n  To try the copy anyway, add --force."), nil
	}
	return nil, nil
}

// checkPolicy proposes the host policy for what the containers already have, and refuses what needs more.
func (m *Move) checkPolicy(ctx context.Context, s *client.Session, p *proposal) (refusals []accept.Refusal, _ error) {
	var advice []string
	p.policy, advice = deploy.DividePolicy(ctx, s, p.change.Steps, m.survey.hasPrivilege)
	for _, port := range m.hostPorts {
		p.policy = with(p.policy, fmt.Sprint("allow_host_port ", port))
	}

	for _, line := range advice {
		refusals = append(refusals, accept.Refusal{Message: strings.TrimPrefix(line, "warning: ")})
	}
	return refusals, nil
}

// checkRoot refuses an operator who could not complete the move's changes to this host.
func (m *Move) checkRoot(ctx context.Context, _ *client.Session, _ *proposal) ([]accept.Refusal, error) {
	if err := hostsetup.CheckRoot(ctx, m.app); err != nil {
		return refusalsOf(err.Error()), nil
	}
	return nil, nil
}

// checkEdge proposes an edge for the project's routes, and refuses one that could not start.
func (m *Move) checkEdge(_ context.Context, _ *client.Session, p *proposal) ([]accept.Refusal, error) {
	hasRoutes := slices.ContainsFunc(p.change.Steps, func(st *plan.Step) bool { return len(st.Spec.Ingress) > 0 })
	p.needsEdge = hasRoutes && !hasEdge(p.change.Status)
	if !p.needsEdge {
		return nil, nil
	}
	return refusalsOf(m.edgeObstacles()...), nil
}
