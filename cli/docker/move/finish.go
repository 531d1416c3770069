package move

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/deploy"
	"colloid.net/cli/docker/hostsetup"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/exit"
	"colloid.net/cli/plan"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
)

// unfinished returns the journals of the other projects whose moves the command finishes: those of its own project's set, and those
// that --from-docker names.
func (set *Set) unfinished() (others []*journal) {
	first := set.first()
	for _, name := range slices.Sorted(maps.Keys(set.journals.entries)) {
		j := set.journals.entries[name]
		isInSet := first.stage == stageReleased && first.journal != nil && j.ID == first.journal.ID
		isIncluded := isInSet || slices.Contains(first.confirmed(), name)
		if j != first.journal && j.Released && isIncluded {
			others = append(others, j)
		}
	}
	return others
}

// Resume completes the release that an earlier command has begun. It copies nothing.
func (set *Set) Resume(ctx context.Context, s *client.Session) error {
	surviveSession()
	first := set.first()
	state, err := first.readState(s)
	if err != nil {
		return err
	}

	set.app.Talk("finishing the move of %s from Docker", first.Project.Spelling)
	if err := set.release(s, set.journals.projectsOf(first.Project.Spelling, state)); err != nil {
		return err
	}

	for _, j := range set.unfinished() {
		if err := set.reopen(s, j); err != nil {
			set.failures = append(set.failures, exit.WithLine(exit.Wrap(j.Project, err), "the move of "+j.Project+" is unfinished\n"+
				"  To finish it, repeat the command in "+j.Directory+"."))
		}
	}

	set.completeRelease(ctx, s)
	return nil
}

// reopen makes a project a member, unless the operator has taken it back to Docker since its release.
func (set *Set) reopen(s *client.Session, j *journal) error {
	state, err := readState(s, []string{compose.NativeName(j.Project)})
	if err != nil || !state.isReleased(j) {
		return err
	}

	m, err := set.open(j.Project, *cmp.Or(j.Origin, new(origin)))
	if err == nil {
		set.members = append(set.members, m)
	}
	return err
}

// completeRelease turns the edge on, and gives out the keys. The projects run in any case, so a failure waits for the last step.
func (set *Set) completeRelease(ctx context.Context, s *client.Session) {
	state, err := set.readState(s)
	if err != nil {
		set.leaveIncomplete(err)
		return
	}

	needsEdge := slices.ContainsFunc(set.entries(), func(j *journal) bool { return j != nil && j.NeedsEdge })
	if needsEdge && !plan.HasEdge(state.status) {
		command := append([]string{"cluster", "policy", "add", "edged"}, edgePolicy...)
		if err := set.app.Run(ctx, append(command, "--yes")...); err != nil {
			remedy := "  On the machine where you ran init, run `" + cmdline.Format("colloid cluster policy add edged %s", edgePolicy) + "`."
			err = exit.Wrap("nothing serves the routes, because the edge did not start", err)
			set.leaveIncomplete(exit.WithLine(err, remedy))
		}
	}

	if err := hostsetup.GrantKeys(ctx, set.app, slices.Collect(maps.Values(state.specs))); err != nil {
		set.leaveIncomplete(err)
	}
}

// leaveIncomplete keeps the move from ending. It drops the cause's exit status, which may say that nothing has changed.
func (set *Set) leaveIncomplete(cause error) {
	set.incomplete = append(set.incomplete, &exit.Error{Code: exit.Failed, Lines: []string{cause.Error()}, Cause: cause})
}

func (m *Move) remark(format string, arguments ...any) {
	m.remarks = append(m.remarks, fmt.Sprintf(format, arguments...))
}

// awaitAll records the releases of some members, and returns the outcome of waiting for each.
func (set *Set) awaitAll(ctx context.Context, s *client.Session, members []*Move, flags deploy.Flags) map[*Move]error {
	outcomes, deployments := map[*Move]error{}, map[*Move]*deploy.Deployment{}
	for _, m := range members {
		deployments[m], outcomes[m] = m.record(s, flags)
	}

	for _, m := range members {
		if outcomes[m] != nil {
			continue
		}

		routes := set.app.Result.Routes
		outcomes[m] = deployments[m].Finish(ctx, s, deploy.WaitFlags{Enabled: true, Timeout: flags.Wait.Timeout})
		set.app.Result.Routes = slices.Concat(routes, set.app.Result.Routes)
	}
	return outcomes
}

// record records the project's release, unless an earlier command has done so.
func (m *Move) record(s *client.Session, flags deploy.Flags) (*deploy.Deployment, error) {
	state, err := m.readState(s)
	if err != nil {
		return nil, err
	}

	d := &deploy.Deployment{Flags: flags, File: m.File, Summary: "move from Docker", Status: state.status}
	history := &deploy.History{Project: m.Project.Name}
	if m.set.IsReleased() {
		for _, key := range slices.Sorted(maps.Keys(state.specs)) {
			d.Steps = append(d.Steps, &plan.Step{Key: key, Spec: state.specs[key], Result: plan.Unchanged})
		}

		history, err = deploy.ReadHistory(s, state.status, m.Project.Name)
		if err != nil {
			return nil, err
		}
	} else {
		d.Steps = m.proposal.change.Steps
		m.Deployed()
	}

	for _, st := range d.Steps {
		st.Spec = st.Spec.Released()
		st.Encoded, _ = workload.Encode(st.Spec) // it has been written

		result := plan.Created
		if m.set.IsReleased() {
			result = plan.Unchanged
		}
		m.app.Data("%s %s", st.Name(), result)
		m.app.Result.Add(client.KindWorkload, st.Name(), string(result))
	}

	d.Histories = map[string]*deploy.History{m.Project.Name: history}
	return d, d.Record(s)
}

// Finish ends a move that Resume has continued. outcome is the result of deploying the command's own project, and of waiting for it.
// The other members stay as the move has written them.
func (set *Set) Finish(ctx context.Context, flags deploy.Flags, outcome error) error {
	var outcomes map[*Move]error
	err := set.app.With(func(s *client.Session) error {
		outcomes = set.awaitAll(ctx, s, set.members[1:], flags)
		return nil
	})
	if err != nil {
		return cmp.Or(outcome, err)
	}

	outcomes[set.first()] = outcome
	return set.finishAll(ctx, outcomes)
}

// finishAll takes the last steps for each member, given the outcomes of waiting for them. One that fails does not stop the others.
func (set *Set) finishAll(ctx context.Context, outcomes map[*Move]error) error {
	defer func() {
		for _, m := range set.members {
			for _, remark := range m.remarks {
				set.app.TalkOnce("%s", remark)
			}
		}
	}()

	// The command's own project comes last, so that repeating the command finds the set for as long as anything is left.
	var notes []error
	for _, m := range slices.Backward(set.members) {
		if ctx.Err() != nil {
			return exit.Errorf(exit.Interrupted, "interrupted; Colloid runs %s now\n  To finish the move, repeat the command.", set)
		}

		outcome := outcomes[m]
		failure, _ := errors.AsType[*exit.Error](outcome)
		if lacksOnlyDNS := failure != nil && failure.Code == exit.NeedsDNS; lacksOnlyDNS {
			notes, outcome = append(notes, outcome), nil
		}
		if err := m.finish(ctx, outcome); err != nil {
			set.failures = append(set.failures, err)
		}
	}
	return joinFailures(slices.Concat(set.incomplete, set.failures, notes))
}

// joinFailures returns an error with the messages of all, and the exit status of the first. It is nil if there are none.
func joinFailures(all []error) error {
	if len(all) == 0 {
		return nil
	}

	joined := all[0]
	for _, err := range all[1:] {
		joined = exit.WithLine(joined, err.Error())
	}
	return joined
}

// finish ends the project's move. outcome is the result of waiting for it: Docker's containers are removed only if the project works.
func (m *Move) finish(ctx context.Context, outcome error) error {
	if outcome != nil {
		return exit.WithLine(outcome, m.wayBack())
	}

	name := m.Project.Spelling
	if m.journal != nil {
		unfinished := "Colloid runs " + name + "\n  To finish the move, repeat the command" + m.where() + "."
		if err := m.replaceContainers(ctx); err != nil {
			return exit.WithLine(exit.Wrap("remove Docker's containers", err), unfinished)
		}

		if err := m.attachDirectories(ctx); err != nil {
			return exit.WithLine(err, unfinished)
		}

		// The journal makes the next command try the edge and the keys again.
		if len(m.set.incomplete) > 0 {
			return exit.Errorf(exit.Failed, "%s", unfinished)
		}
		if err := m.set.journals.forget(m.journal); err != nil {
			return exit.WithLine(err, unfinished)
		}
	}

	m.app.Talk("%s has moved from Docker", name)
	m.remark("`docker system prune` removes the placeholders, and with --all also the saved images. " +
		"The guide \"Move a project from Docker\" has the way back.")
	if !movedlist.PlanLinks(m.app.Variable).AreInstalled() {
		m.remark("warning: %s", movedlist.WithoutLinks)
	}
	return m.recall(ctx)
}

// where returns the words that send the operator to the project's directory, or "" for the command's own project.
func (m *Move) where() string {
	if m == m.set.first() {
		return ""
	}
	return " in " + m.Project.Model().WorkingDir
}

// wayBack describes the choices after a release that has not become ready.
func (m *Move) wayBack() string {
	name := m.Project.Spelling
	docker, _ := connect(context.Background(), m.app) // only the program matters
	return name + " has moved, but is not ready; Docker's containers are stopped, and have the data from before the move\n" +
		"  To go on with Colloid, remove the cause and repeat the command" + m.where() + ". Nothing is copied again.\n" +
		"  To return to Docker's data, which lacks any later writes, run these commands" + m.where() + ":\n" +
		"    " + cmdline.Format("colloid delete -p %s", name) + "\n" + m.edgeOff() +
		"    " + cmdline.Format("colloid moved rm %s --accept exported", name) + "\n" +
		"    " + docker.Advice("compose", "up", "-d", "--force-recreate")
}

// edgeOff returns the line that frees the edge's ports if the move has taken them, or "".
func (m *Move) edgeOff() string {
	if m.journal == nil || !m.journal.NeedsEdge {
		return ""
	}
	return "    colloid cluster policy rm edged listen\n"
}
