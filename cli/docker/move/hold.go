package move

import (
	"context"
	"slices"

	"colloid.net/cli/client"
	"colloid.net/cli/deploy"
	"colloid.net/cli/exit"
	"colloid.net/cli/firewall"
	"colloid.net/cli/plan"
	"colloid.net/internal/workload"
)

// announce writes the journal before the first change to this host, so that an interruption leaves a trace of that change.
func (set *Set) announce() error {
	for _, m := range set.members {
		if m.journal == nil {
			m.journal = &journal{ID: set.attempt.ID, Origin: m.origin(), IsPreparing: true}
			m.journal.Project, m.journal.Directory = m.Project.Spelling, m.Project.Model().WorkingDir
		}
	}
	return set.save()
}

// withdraw undoes announce and closes the ports that have been opened, after a failure before the hold.
func (set *Set) withdraw(ctx context.Context) {
	// The rules of an attempt that has held the set stay until its move ends.
	first := set.first().journal
	first.Opened = slices.DeleteFunc(slices.Clone(first.Opened), func(o firewall.Opening) bool { return slices.Contains(set.opened, o) })

	opened := set.opened
	var ended []*journal
	for _, m := range set.members {
		if m.journal.IsPreparing {
			opened, ended, m.stage = union(opened, m.journal.Opened), append(ended, m.journal), stageUnmoved
		}
	}

	closePorts(ctx, set.app, opened)
	if err := set.journals.forget(ended...); err != nil {
		set.app.Talk("warning: %v", err)
	}
}

// begin writes the journal and the hold.
func (set *Set) begin(s *client.Session, change *deploy.Change) error {
	state, err := set.readState(s)
	if err != nil {
		return err
	}

	next := map[*Move]*journal{}
	for _, m := range set.members {
		own, err := state.of(m.Project.Name)
		if err != nil {
			return err
		}
		if err := set.refusal(refusalsOf(own.obstacles(m.Project.Spelling, m.Workloads)...)); err != nil {
			return err
		}
		next[m] = m.nextJournal(own)
	}

	for m, j := range next {
		m.journal = j
	}
	if err := set.save(); err != nil {
		return err
	}
	for _, m := range set.members {
		m.stage = stageHeld
	}

	if err := change.StoreEnvironments(); err != nil {
		return err
	}
	return set.hold(s, state, change.Steps)
}

// nextJournal returns the project's journal for a new attempt, with all that an unfinished one has left to undo.
func (m *Move) nextJournal(state projectState) *journal {
	j := &journal{ID: m.set.attempt.ID, Origin: m.origin(), NeedsEdge: m.proposal.needsEdge}
	j.Project, j.Directory = m.Project.Spelling, m.Project.Model().WorkingDir
	if earlier := m.journal; earlier != nil && (state.isHeld() || !earlier.Released) {
		j.Groups, j.Containers, j.Neighbours = earlier.Groups, earlier.Containers, earlier.Neighbours
		j.Opened = earlier.Opened
	}
	if m == m.set.first() {
		j.Opened = union(j.Opened, m.set.opened)
	}

	for _, group := range groupsOf(m.proposal.change.Steps) {
		j.Groups = with(j.Groups, group)
	}
	return j
}

func union[T comparable](list, more []T) []T {
	for _, element := range more {
		list = with(list, element)
	}
	return list
}

func groupsOf(steps []*plan.Step) (groups []string) {
	for _, st := range steps {
		if len(st.Spec.Volumes) > 0 {
			groups = with(groups, st.Spec.VolumeGroup(st.Key, 0))
		}
	}
	return groups
}

// heldSpecs returns versions of the workloads that make the cluster open their volumes, and that take nothing from Docker.
func heldSpecs(attempt plan.Move, steps []*plan.Step) map[string]*workload.Spec {
	specs := map[string]*workload.Spec{}
	for _, st := range steps {
		spec := attempt.Hold(st.Spec, workload.RestoreReplacing)
		spec.Ports, spec.VIPs, spec.Ingress, spec.ProxyProtocol = nil, nil, nil, false

		// Stopped workloads, scheduled jobs and waiting dependants would not ask for their volumes.
		if len(spec.Volumes) > 0 {
			spec.SetReplicas(max(spec.Replicas, 1), spec.EveryCell)
			spec.Schedule, spec.TimeZone, spec.DependsOn = "", "", nil
		}
		specs[st.Key] = spec
	}
	return specs
}

// hold writes the held workloads, and deletes those of an earlier attempt that the files no longer have. It fails if the
// workloads have changed since the state was read.
func (set *Set) hold(s *client.Session, state projectState, steps []*plan.Step) error {
	wanted, gone := heldSpecs(set.attempt, steps), map[string]*workload.Spec{}
	for key := range state.specs {
		if wanted[key] == nil {
			gone[key] = nil
		}
	}

	if err := deploy.WriteRestoreStep(s, state.registers, gone); err != nil {
		return err
	}
	return deploy.WriteRestoreStep(s, state.registers, wanted)
}

// readOwn returns the set's state, unless another command has touched a workload since this one held it.
func (set *Set) readOwn(s *client.Session) (projectState, error) {
	state, err := set.readState(s)
	if err != nil {
		return state, err
	}

	isForeign := func(spec *workload.Spec) bool { return !spec.IsBeingMoved() || spec.Restore.Run != set.attempt.Run }
	switch {
	case state.any(isForeign):
		return state, errTakenOver
	case len(state.specs) != len(set.workloads()):
		return state, exit.Errorf(exit.Conflict, "another command has deleted workloads of %s", set)
	}
	return state, nil
}

// completeHold gives the held workloads their whole specs, and records that the release follows.
func (set *Set) completeHold(ctx context.Context, s *client.Session, steps []*plan.Step) error {
	state, err := set.readOwn(s)
	if err != nil {
		return err
	}

	if err := deploy.WriteRestoreStep(s, state.registers, plan.SpecsOf(steps)); err != nil {
		return err
	}
	if err := ctx.Err(); err != nil {
		return err
	}

	for _, m := range set.members {
		m.journal.Released = true
	}
	return set.save()
}

// release lets all workloads of some projects start. An attempt that has released one has completed the data of all.
func (set *Set) release(s *client.Session, projects []string) error {
	state, err := readState(s, projects)
	if err != nil {
		return err
	}

	isReleased := set.IsReleased() || state.isReleased(set.first().journal)
	released := map[string]*workload.Spec{}
	for key, spec := range state.specs {
		if !spec.IsBeingMoved() {
			continue
		}

		// Only the attempt that has written this phase knows that Docker has not run since.
		if spec.Restore.Phase != workload.RestoreDone || (!isReleased && spec.Restore.Run != set.attempt.Run) {
			return errTakenOver
		}
		released[key] = spec.Released()
	}

	if len(released) == 0 && !isReleased {
		return errTakenOver
	}
	return deploy.WriteRestoreStep(s, state.registers, released)
}
