package move

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/signal"
	"slices"
	"syscall"

	"colloid.net/cli/client"
	"colloid.net/cli/deploy"
	"colloid.net/cli/docker/hostsetup"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/edits"
	"colloid.net/cli/exit"
	"colloid.net/cli/plan"
	"colloid.net/cli/volumes"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
)

var errTakenOver = exit.Errorf(exit.Conflict, "another command has taken over this move\n  Follow it with `colloid status`.")

// Run moves the set.
func (set *Set) Run(ctx context.Context, s *client.Session, flags deploy.Flags) error {
	d := &deploy.Deployment{Flags: flags}
	goal, err := set.makeGoal(ctx, s, d)
	if err != nil {
		return set.withUnfinished(set.WithRefusals(err))
	}

	p, err := set.review(ctx, s, goal, d)
	if err != nil || d.DryRun {
		return set.withUnfinished(err)
	}

	surviveSession()
	if err := set.announce(); err != nil {
		return set.withUnfinished(err)
	}
	if err := set.prepare(ctx, s, goal, &p); err != nil {
		set.withdraw(ctx)
		return set.withUnfinished(err)
	}
	if err := set.takeOver(ctx, s, p, d); err != nil {
		return err
	}

	set.completeRelease(ctx, s)
	return set.finishAll(ctx, set.awaitAll(ctx, s, set.members, flags))
}

// surviveSession lets the command and its programs go on when the operator's terminal or pipe has gone.
func surviveSession() {
	signal.Ignore(syscall.SIGHUP)
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE) // programs would inherit an ignored signal, and pipelines need this one
}

// makeGoal returns one goal for all members, so that the planner sees their ports and routes together. It gives d the sources.
func (set *Set) makeGoal(ctx context.Context, s *client.Session, d *deploy.Deployment) (plan.Goal, error) {
	goal := plan.Goal{Move: &set.attempt, Force: set.first().Force}
	d.Sources = deploy.Sources{}
	err := set.each(ctx, func(m *Move, ctx context.Context) (err error) {
		m.goal, err = m.Complete(ctx, s, m)
		if err != nil {
			return err
		}

		own := plan.Goal{Workloads: m.goal}
		m.followKinds(own)
		maps.Copy(d.Sources, m.attachSources(ctx, s, &own))
		goal.Workloads = append(goal.Workloads, own.Workloads...)
		return nil
	})
	if err != nil {
		return goal, err
	}

	rest := goal.Workloads
	for _, m := range set.members {
		m.goal, rest = rest[:len(m.goal)], rest[len(m.goal):]
	}

	state, err := set.readState(s)
	set.attempt = nextAttempt(state)
	return goal, err
}

// nextAttempt continues the move that holds some projects, or begins one.
func nextAttempt(state projectState) plan.Move {
	attempt := plan.Move{ID: state.moveID(), Run: rand.Uint32()}
	if attempt.ID == 0 {
		attempt.ID = deploy.NewRestoreID()
	}
	return attempt
}

// review returns the plan once nothing refuses it, and the operator has agreed. It changes nothing.
func (set *Set) review(ctx context.Context, s *client.Session, goal plan.Goal, d *deploy.Deployment) (setProposal, error) {
	p, err := set.propose(ctx, s, goal, d)
	if err != nil {
		return p, err
	}

	// A script's log gets all of the plan, and an operator who has to answer gets one screen.
	willAsk := set.app.IsInteractive() && set.first().Confirmed == "" && !d.DryRun
	p.isWhole = d.Verbose || !willAsk
	if p.isWhole {
		for _, line := range p.change.Remarks(d.Verbose) {
			set.app.Talk("%s", line)
		}
	}

	if d.DryRun {
		if err := p.change.PrintDryRun(d.Format); err != nil {
			return p, err
		}
	}

	for _, m := range set.members {
		m.proposal.links = m.LinkDocker && !movedlist.PlanLinks(m.app.Variable).AreComplete()
	}
	if err := set.show(ctx, p); err != nil || d.DryRun {
		return p, err
	}
	return p, set.confirm()
}

// prepare takes the steps that do not disturb Docker, and then completes the plan.
func (set *Set) prepare(ctx context.Context, s *client.Session, goal plan.Goal, p *setProposal) error {
	if err := set.app.TakeSteps(ctx); err != nil {
		return exit.WithLine(exit.Reasons(err), "nothing was moved")
	}
	if len(p.policy) > 0 {
		if err := set.app.Run(ctx, append([]string{"cluster", "policy", "add", "--yes", "runnerd"}, p.policy...)...); err != nil {
			return exit.WithLine(exit.Wrap("change host policy", err), "nothing was moved\n"+
				"  On the machine where you ran init, run `"+cmdline.Format("colloid cluster policy add runnerd %s", p.policy)+"`.")
		}
	}
	if err := set.checkNetwork(ctx, s); err != nil {
		return err
	}
	if set.first().proposal.links {
		if err := hostsetup.Link(ctx, set.app); err != nil {
			return err
		}
	}
	if err := set.each(ctx, func(m *Move, ctx context.Context) error { return m.sendImages(ctx, m.goal) }); err != nil {
		return err
	}

	// Only the digests of the images differ from the plan that the operator has seen.
	change, err := deploy.Prepare(s, goal)
	if err == nil {
		set.adopt(p, change)
	}
	return err
}

// takeOver holds the set, fills its volumes and releases it. If it fails before the release, Docker runs all projects again.
func (set *Set) takeOver(ctx context.Context, s *client.Session, p setProposal, d *deploy.Deployment) error {
	defer set.app.HandlesInterrupt.Store(set.app.HandlesInterrupt.Swap(true))
	defer deploy.Attend(ctx, set.app, set.projects()...)()

	steps := p.change.Steps
	if err := set.begin(s, p.change); err != nil {
		set.withdraw(ctx)
		return set.withUnfinished(err)
	}
	if err := set.copyData(ctx, s, steps, d); err != nil {
		return set.fail(ctx, s, steps, err)
	}

	// From here on, a write may succeed even if it reports an error.
	if err := set.release(s, set.projects()); err != nil {
		return exit.WithLine(err, "the data of "+set.String()+" is copied, and Docker's containers are stopped\n"+
			"  To finish the move, repeat the command.")
	}
	return nil
}

// copyData takes the set from its hold to the last moment at which Docker can take it back.
func (set *Set) copyData(ctx context.Context, s *client.Session, steps []*plan.Step, d *deploy.Deployment) error {
	isInCharge := func() error {
		_, err := set.readOwn(s)
		return err
	}

	// Docker may have run since an earlier attempt filled a volume. This also shows that the hosts can open each group.
	for _, group := range groupsOf(steps) {
		if err := volumes.Unfill(ctx, s, group, d.Wait.Timeout, isInCharge); err != nil {
			return err
		}
	}

	if err := edits.Record(ctx, s, steps, edits.Always); err != nil {
		return err
	}

	var fillers []*volumes.Filler
	for _, m := range set.members {
		fillers = append(fillers, m.fillerOf(m.proposal.change, d))
	}
	if err := copyEarly(ctx, s, fillers...); err != nil {
		return err
	}

	stoppedAt, err := set.stopDocker(ctx)
	if err != nil {
		return err
	}
	for _, filler := range fillers {
		if err := fillAll(ctx, s, filler); err != nil {
			return err
		}
	}
	if err := refreshCopies(ctx, s, steps); err != nil {
		return err
	}
	if err := set.disableDocker(ctx, stoppedAt); err != nil {
		return err
	}
	for _, filler := range fillers {
		if err := filler.CheckUnchanged(ctx, s); err != nil {
			return err
		}
	}
	return set.completeHold(ctx, s, steps)
}

// entry returns the project's entry in this host's list.
func (m *Move) entry() movedlist.Project {
	p := movedlist.Project{Name: m.Project.Spelling, Directory: m.Project.Model().WorkingDir, Engine: m.docker.Address, Containers: m.survey.names()}
	p.Files, p.Sources = m.Project.AbsoluteFiles(), m.listedSources()
	p.LeftBehind = m.set.leftBehind()
	p.NoteNetworks(m.Project.DockerNetworks(), m.survey.others)

	for _, name := range slices.Sorted(maps.Keys(m.survey.sources)) {
		if volume := m.survey.sources[name].volume; volume != "" {
			p.Volumes = with(p.Volumes, volume)
		}
	}
	return p
}

// entries returns the members' journals.
func (set *Set) entries() (all []*journal) {
	for _, m := range set.members {
		all = append(all, m.journal)
	}
	return all
}

// fail gives the set back to Docker after a failure before the release. The hold stays, with all that has been copied early.
func (set *Set) fail(ctx context.Context, s *client.Session, steps []*plan.Step, cause error) error {
	// An interrupt is a cause like any other here, because the operator has to learn where the projects run.
	if ctx.Err() != nil {
		cause = exit.Errorf(exit.Interrupted, "interrupted")
	}
	ctx = context.WithoutCancel(ctx)

	// This command has released nothing. Unless the cluster says that another has taken over, Docker's data is the only current one.
	state, err := set.readOwn(s)
	if errors.Is(err, errTakenOver) {
		return errTakenOver
	}
	if err == nil && state.any(func(spec *workload.Spec) bool { return spec.Restore.Phase == workload.RestoreDone }) {
		if err := set.hold(s, state, steps); err != nil {
			set.app.Talk("warning: Colloid may still claim the ports of %s: %v", set, err)
		}
	}

	for _, m := range set.members {
		m.journal.Released = false
	}
	if len(stoppedBy(set.entries())) > 0 {
		set.app.Talk("starting Docker's containers again")
	}

	outcome := set.String() + set.choose(" has not moved, and ", " have not moved, and ")
	remedy := "\n  To try again, repeat the command. To give up the move, run `" +
		cmdline.Format("colloid moved abandon %s", set.first().Project.Spelling) + "`."
	if err := set.journals.returnToDocker(ctx, set.docker, set.entries()); err != nil {
		return exit.WithLine(cause, fmt.Sprintf("%sMAY BE DOWN: %v%s", outcome, err, remedy))
	}
	return exit.WithLine(cause, outcome+"Docker has "+set.choose("it", "them")+" as before"+remedy)
}
