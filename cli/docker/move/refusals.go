package move

import (
	"context"
	"errors"
	"slices"
	"strings"

	"colloid.net/cli/accept"
	"colloid.net/cli/client"
	"colloid.net/cli/deploy"
	"colloid.net/cli/exit"
	"colloid.net/cli/plan"
)

// Kinds are the refusals of a move that an operator may lift.
var Kinds = []accept.Kind{
	accept.DockerUser,
	accept.Firewall,
	accept.NoUpdates,
	accept.LocalLogs,
	accept.NoBackup,
	accept.ReadOnlyFile,
	accept.StaleDirectory,
	accept.Stop,
}

// propose returns the plan for a goal, unless a refusal stands. It changes nothing.
func (set *Set) propose(ctx context.Context, s *client.Session, goal plan.Goal, d *deploy.Deployment) (p setProposal, err error) {
	change, err := deploy.Propose(s, goal)
	if err != nil {
		return p, set.WithRefusals(err)
	}

	set.adopt(&p, change)
	refusals, err := set.runChecks(ctx, s, goal, &p, d)
	if err != nil {
		return p, set.refusalWith(refusals, err)
	}

	// The hosts judge only a complete plan.
	isComplete := change.Refusal() == nil
	if isComplete {
		change, err = deploy.Prepare(s, goal)
		if err != nil {
			return p, set.refusalWith(refusals, err)
		}
	}

	if err := set.refusal(set.app.Unaccepted(refusals)); err != nil {
		return p, err
	}

	// The operator has just lifted the planner's refusal, which may change the plan.
	if !isComplete {
		change, err = deploy.Prepare(s, goal)
		if err != nil {
			return p, err
		}
	}

	set.adopt(&p, change)
	return p, nil
}

// adopt makes a change the set's plan, and gives each member its part.
func (set *Set) adopt(p *setProposal, change *deploy.Change) {
	p.change = change
	for _, m := range set.members {
		m.proposal.change = change.Part(m.Project.Name)
	}
}

// runChecks returns all reasons against a plan. After an error, it returns those that it has found so far.
func (set *Set) runChecks(ctx context.Context, s *client.Session, goal plan.Goal, p *setProposal, d *deploy.Deployment) ([]accept.Refusal, error) {
	own := map[*Move][]accept.Refusal{}
	err := set.each(ctx, func(m *Move, ctx context.Context) error {
		m.proposal.deployment = d
		for _, check := range checks {
			found, err := check(m, ctx, s, &m.proposal)
			if err != nil {
				return err
			}
			own[m] = append(own[m], found...)
		}
		return nil
	})

	refusals := slices.Concat(set.gathered(own), p.change.Refusals())
	if err != nil {
		return refusals, err
	}

	unforced, err := set.checkUnforced(s, goal)
	if err != nil {
		return refusals, err
	}

	set.proposePolicy(ctx, s, p)
	shortage, err := set.checkSpace(ctx, s, p, d)
	return slices.Concat(refusals, unforced, shortage), err
}

// gathered returns the refusals that need no plan, and some more of each member.
func (set *Set) gathered(more map[*Move][]accept.Refusal) []accept.Refusal {
	own := func(m *Move) []accept.Refusal { return slices.Concat(m.survey.refusals, more[m]) }
	refusals := merge(set, own, func(r accept.Refusal, prefix string) accept.Refusal {
		r.Cause = prefix + r.Cause
		return r
	})
	return slices.Concat(refusals, set.checkSharing(), set.refuseNeighbours())
}

// merge returns the distinct items of all members. It gives each the names of the members that have it, unless all do.
func merge[T comparable](set *Set, itemsOf func(*Move) []T, withPrefix func(T, string) T) (merged []T) {
	owners := map[T][]string{}
	for _, m := range set.members {
		for _, item := range itemsOf(m) {
			merged, owners[item] = with(merged, item), with(owners[item], m.Project.Spelling)
		}
	}

	for i, item := range merged {
		if len(owners[item]) < len(set.members) {
			merged[i] = withPrefix(item, strings.Join(owners[item], ", ")+": ")
		}
	}
	return merged
}

// checkUnforced returns the planner's refusals that --force has lifted for other members than the command's own project.
func (set *Set) checkUnforced(s *client.Session, goal plan.Goal) (refusals []accept.Refusal, _ error) {
	if !goal.Force || len(set.members) == 1 {
		return nil, nil
	}

	goal.Force = false
	change, err := deploy.Propose(s, goal)
	if err != nil {
		return nil, err
	}

	for _, f := range change.At(plan.LevelRefuse) {
		if plan.FindStep(set.first().proposal.change.Steps, client.NameOf(f.Key)) == nil {
			refusals = append(refusals, f.Refusal())
		}
	}
	return refusals, nil
}

// WithRefusals adds the refusals that Find has gathered to an error that keeps the caller from reaching the plan.
func (set *Set) WithRefusals(err error) error {
	if err == nil {
		return nil
	}
	return set.refusalWith(set.gathered(nil), err)
}

// refusalWith lists an error among those refusals that no flag has lifted. The error may well be their consequence.
func (set *Set) refusalWith(refusals []accept.Refusal, err error) error {
	refusals = set.app.Standing(refusals)
	if len(refusals) == 0 || errors.Is(err, context.Canceled) {
		return err
	}

	return set.refusal(append(refusals, accept.Refusal{Cause: exit.Reasons(err).Error()}))
}

// refusal returns the error for some refusals, or nil if there are none.
func (set *Set) refusal(refusals []accept.Refusal) error {
	outcome := "cannot move " + set.String() + " from Docker, so nothing was changed"
	return client.RefusalError(exit.Usage, refusals, outcome+set.choose("", "\n  These projects share networks, so they move only together."))
}

// lateRefusal returns an error if a survey after the plan has found a reason not to go on.
func (m *Move) lateRefusal() error {
	if refusals := m.app.Standing(m.survey.refusals); len(refusals) > 0 {
		return exit.Errorf(exit.Failed, "%s", refusals[0])
	}
	return nil
}

// refusalsOf returns refusals that nothing lifts.
func refusalsOf(messages ...string) (refusals []accept.Refusal) {
	for _, message := range messages {
		refusals = append(refusals, accept.Because(errors.New(message)))
	}
	return refusals
}
