package move

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/deploy"
	"colloid.net/cli/docker/engine"
	"colloid.net/cli/docker/hostsetup"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/exit"
	"colloid.net/cli/plan"
	"colloid.net/cli/volumes"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
)

var errTakenOver = exit.Errorf(exit.Conflict, "another command has taken over this move\n  Follow it with `colloid status`.")

// Run moves the project. The goal has its services, without sources. d has the command's flags, and gets the release.
func (m *Move) Run(ctx context.Context, s *client.Session, goal plan.Goal, d *deploy.Deployment) error {
	unlock, err := lock(m.Project.Model().WorkingDir)
	if err != nil {
		return err
	}
	defer unlock()

	m.followKinds(goal)
	state, err := m.readState(s)
	if err != nil {
		return err
	}

	m.journal = loadJournal(m.app, m.Project.Spelling)
	m.attempt = nextAttempt(state)
	goal.Move = &m.attempt
	goal.Delete, goal.Orphans = nil, nil // hold deletes what is left of earlier attempts
	d.Sources = m.attachSources(ctx, s, &goal)

	p, err := m.review(ctx, s, goal, d)
	if err != nil || d.DryRun {
		return m.withUnfinished(err)
	}

	if err := m.prepareHost(ctx, p); err != nil {
		return m.withUnfinished(err)
	}
	if err := m.sendImages(ctx, goal.Workloads); err != nil {
		return m.withUnfinished(err)
	}

	// Only the digests of the images differ from the plan that the operator has seen.
	p.change, err = deploy.Prepare(s, goal)
	if err != nil {
		return m.withUnfinished(err)
	}
	if err := m.takeOver(ctx, s, p, d); err != nil {
		return err
	}

	m.completeRelease(ctx, s)
	return m.Finish(ctx, m.await(ctx, s, p.change.Steps, d))
}

// nextAttempt continues the move that holds a project, or begins one.
func nextAttempt(state projectState) plan.Move {
	attempt := plan.Move{Run: rand.Uint32()}
	for _, spec := range state.specs {
		attempt.ID = max(attempt.ID, spec.RestoreID)
	}
	if attempt.ID == 0 {
		attempt.ID = deploy.NewRestoreID()
	}
	return attempt
}

// review returns the plan once nothing refuses it, and the operator has agreed. It changes nothing.
func (m *Move) review(ctx context.Context, s *client.Session, goal plan.Goal, d *deploy.Deployment) (proposal, error) {
	p, err := m.propose(ctx, s, goal, d)
	if err != nil {
		return p, err
	}
	for _, line := range p.change.Remarks(d.Verbose) {
		m.app.Talk("%s", line)
	}

	if d.DryRun {
		if err := p.change.PrintDryRun(d.Format); err != nil {
			return p, err
		}
	}

	isOffered := m.Confirmed == "" && (m.app.IsInteractive() || d.DryRun)
	p.links = (isOffered || m.LinkDocker) && !movedlist.PlanLinks(m.app.Variable).AreInstalled()
	if err := m.show(ctx, p); err != nil || d.DryRun {
		return p, err
	}

	err = m.confirm(&p)
	return p, err
}

// prepareHost makes those of the plan's changes to the host that do not disturb Docker.
func (m *Move) prepareHost(ctx context.Context, p proposal) error {
	if len(p.policy) > 0 {
		if err := m.app.Run(ctx, append([]string{"cluster", "policy", "add", "--yes", "runnerd"}, p.policy...)...); err != nil {
			return exit.WithLine(exit.Wrap("change host policy", err), "nothing was moved\n"+
				"  On the machine where you ran init, run `"+cmdline.Format("colloid cluster policy add runnerd %s", p.policy)+"`.")
		}
	}
	if p.links {
		return hostsetup.Link(ctx, m.app)
	}
	return nil
}

// takeOver holds the project, fills its volumes and releases it. If it fails before the release, Docker runs the project again.
func (m *Move) takeOver(ctx context.Context, s *client.Session, p proposal, d *deploy.Deployment) error {
	// The site must not stay down because the operator's terminal or pipe has gone.
	defer m.app.HandlesInterrupt.Store(m.app.HandlesInterrupt.Swap(true))
	ctx, stopListening := signal.NotifyContext(ctx, syscall.SIGHUP, syscall.SIGPIPE)
	defer stopListening()
	defer deploy.Attend(ctx, m.app, m.Project.Name)()

	if err := m.begin(s, p); err != nil {
		return m.withUnfinished(err)
	}

	steps := p.change.Steps
	if err := m.copyData(ctx, s, p, d); err != nil {
		return m.fail(ctx, s, steps, err)
	}

	// From here on, a write may succeed even if it reports an error.
	if err := m.release(s); err != nil {
		return exit.WithLine(err, "the data of "+m.Project.Spelling+" is copied, and Docker's containers are stopped\n"+
			"  To finish the move, repeat the command.")
	}
	return nil
}

// begin writes the journal and the hold.
func (m *Move) begin(s *client.Session, p proposal) error {
	state, err := m.readState(s)
	if err != nil {
		return err
	}
	if err := m.refusal(refusalsOf(state.obstacles(m.Project.Spelling, m.Workloads)...)); err != nil {
		return err
	}

	j := &journal{Project: m.Project.Spelling, Directory: m.Project.Model().WorkingDir, ID: m.attempt.ID, NeedsEdge: p.needsEdge}
	if m.journal != nil && (state.isHeld() || !m.journal.Released) {
		j.Groups, j.Containers = m.journal.Groups, m.journal.Containers
	}
	for _, group := range groupsOf(p.change.Steps) {
		j.Groups = with(j.Groups, group)
	}

	if err := j.save(m.app); err != nil {
		return err
	}

	m.journal, m.stage = j, stageHeld
	if err := p.change.StoreEnvironments(); err != nil {
		return err
	}
	return m.hold(s, state, p.change.Steps)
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

// hold writes the held workloads, and deletes those of an earlier attempt that the file no longer has. It fails if the
// workloads have changed since the state was read.
func (m *Move) hold(s *client.Session, state projectState, steps []*plan.Step) error {
	wanted, gone := heldSpecs(m.attempt, steps), map[string]*workload.Spec{}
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

// readOwn returns the project's state, unless another command has touched a workload since this one held it.
func (m *Move) readOwn(s *client.Session) (projectState, error) {
	state, err := m.readState(s)
	if err != nil {
		return state, err
	}

	isForeign := func(spec *workload.Spec) bool { return !spec.IsBeingMoved() || spec.Restore.Run != m.attempt.Run }
	switch {
	case state.any(isForeign):
		return state, errTakenOver
	case len(state.specs) != len(m.Workloads):
		return state, exit.Errorf(exit.Conflict, "another command has deleted workloads of %s", m.Project.Spelling)
	}
	return state, nil
}

// copyData takes the project from its hold to the last moment at which Docker can take it back.
func (m *Move) copyData(ctx context.Context, s *client.Session, p proposal, d *deploy.Deployment) error {
	isInCharge := func() error {
		_, err := m.readOwn(s)
		return err
	}

	// Docker may have run since an earlier attempt filled a volume. This also shows that the hosts can open each group.
	for _, group := range groupsOf(p.change.Steps) {
		if err := volumes.Unfill(ctx, s, group, d.Wait.Timeout, isInCharge); err != nil {
			return err
		}
	}

	filler := m.fillerOf(p.change, d)
	if err := copyEarly(ctx, s, filler); err != nil {
		return err
	}

	stoppedAt, err := m.stopDocker(ctx)
	if err != nil {
		return err
	}
	if err := fillAll(ctx, s, filler); err != nil {
		return err
	}
	if err := m.disableDocker(ctx, stoppedAt); err != nil {
		return err
	}

	state, err := m.readOwn(s)
	if err != nil {
		return err
	}

	complete := map[string]*workload.Spec{}
	for _, st := range p.change.Steps {
		complete[st.Key] = st.Spec
	}
	if err := deploy.WriteRestoreStep(s, state.registers, complete); err != nil {
		return err
	}
	if err := ctx.Err(); err != nil {
		return err
	}

	m.journal.Released = true
	return m.journal.save(m.app)
}

// stopDocker stops the project's containers, dependants first, and returns when the last one had exited.
func (m *Move) stopDocker(ctx context.Context) (time.Time, error) {
	// The question and the early copy may have taken hours.
	planned := m.survey
	if err := m.look(ctx); err != nil {
		return time.Time{}, err
	}
	if err := m.survey.check(); err != nil {
		return time.Time{}, exit.Wrap("look at Docker's data", err)
	}
	if err := m.lateRefusal(); err != nil {
		return time.Time{}, err
	}

	isSame := func(a, b engine.Container) bool { return a.Name == b.Name && a.Image == b.Image }
	if !slices.EqualFunc(planned.own, m.survey.own, isSame) || !maps.Equal(planned.sources, m.survey.sources) {
		return time.Time{}, exit.Errorf(exit.Failed, "Docker's project has changed since the plan was made")
	}

	m.journal.noteContainers(m.survey)
	m.journal.Placeholders = m.survey.placeholders()
	if err := m.journal.save(m.app); err != nil {
		return time.Time{}, err
	}

	if m.survey.isRunning() {
		m.app.Talk("stopping Docker's containers")
	}
	for _, layer := range slices.Backward(layersOf(m.journal.Containers)) {
		// An interrupt could not end the stop inside Docker.
		if err := m.docker.Each(context.WithoutCancel(ctx), layer, "stop"); err != nil {
			return time.Time{}, exit.Errorf(exit.Failed, "%w", err)
		}
	}

	stoppedAt := time.Now()
	if err := m.look(context.WithoutCancel(ctx)); err != nil {
		return stoppedAt, err
	}
	for i, entry := range m.journal.Containers {
		if at := slices.IndexFunc(m.survey.own, func(c engine.Container) bool { return c.ID == entry.ID }); at >= 0 {
			m.journal.Containers[i].StartedAt = m.survey.own[at].State.StartedAt
		}
	}

	m.survey.sources = planned.sources
	if err := cmp.Or(m.journal.save(m.app), m.checkStopped(m.survey.own)); err != nil {
		return stoppedAt, err
	}

	// Redis, for one, writes its first file when it stops.
	if err := m.survey.checkUndeclared(); err != nil {
		return stoppedAt, exit.Wrap("look at Docker's data", err)
	}
	return stoppedAt, m.lateRefusal()
}

// checkStopped fails if one of the project's containers runs, or has been created or started since the stop.
func (m *Move) checkStopped(present []engine.Container) error {
	for _, c := range present {
		isAsStopped := func(entry stoppedContainer) bool { return entry.ID == c.ID && entry.StartedAt == c.State.StartedAt }
		if c.State.Running || !slices.ContainsFunc(m.journal.Containers, isAsStopped) {
			return startedError(c.Name)
		}
	}
	return nil
}

func startedError(name string) error {
	return exit.Errorf(exit.Failed, "something has started Docker's container %s during the move\n"+
		"  Pause the cron jobs and watchdogs that start containers.", name)
}

// disableDocker keeps Docker from running the project again, also after a power cut, and then checks that the copy is current.
func (m *Move) disableDocker(ctx context.Context, stoppedAt time.Time) error {
	var ids []string
	for _, c := range m.journal.Containers {
		ids = append(ids, c.ID)
	}
	if err := m.docker.Each(ctx, ids, "update", "--restart", "no"); err != nil {
		return exit.Errorf(exit.Failed, "%w", err)
	}
	if err := m.docker.Sync(ctx); err != nil {
		return exit.Errorf(exit.Failed, "%w", err)
	}
	if err := hostsetup.Add(ctx, m.app, m.entry()); err != nil {
		return err
	}

	sources := m.survey.sources
	if err := m.look(ctx); err != nil {
		return err
	}
	if err := m.checkStopped(slices.Concat(m.survey.own, m.survey.damaged)); err != nil {
		return err
	}

	m.survey.sources = sources
	for _, c := range m.survey.others {
		m.survey.checkUser(c)
	}
	if err := m.lateRefusal(); err != nil {
		return err
	}

	// A container of `docker compose run --rm` leaves only its events.
	timestamp := func(t time.Time) string { return fmt.Sprintf("%d.%09d", t.Unix(), t.Nanosecond()) }
	started, err := m.docker.Run(ctx, "events", "--since", timestamp(stoppedAt), "--until", timestamp(time.Now()), "--filter", "event=start",
		"--filter", "label="+engine.LabelProject+"="+m.Project.Spelling, "--format", "{{.Actor.Attributes.name}}")
	if names := strings.Fields(string(started)); len(names) > 0 {
		return startedError(names[0])
	}
	return exit.Wrap("ask Docker for its events", err)
}

// entry returns the project's entry in this host's list.
func (m *Move) entry() movedlist.Project {
	p := movedlist.Project{Name: m.Project.Spelling, Directory: m.journal.Directory, Engine: m.docker.Address, Containers: m.survey.names()}
	for _, name := range slices.Sorted(maps.Keys(m.survey.sources)) {
		if volume := m.survey.sources[name].volume; volume != "" {
			p.Volumes = with(p.Volumes, volume)
		}
	}
	return p
}

// fail gives the project back to Docker after a failure before the release. The hold stays, with all that has been copied early.
func (m *Move) fail(ctx context.Context, s *client.Session, steps []*plan.Step, cause error) error {
	// An interrupt is a cause like any other here, because the operator has to learn where the project runs.
	if ctx.Err() != nil {
		cause = exit.Errorf(exit.Interrupted, "interrupted")
	}
	ctx = context.WithoutCancel(ctx)

	// This command has released nothing. Unless the cluster says that another has taken over, Docker's data is the only current one.
	state, err := m.readOwn(s)
	if errors.Is(err, errTakenOver) {
		return errTakenOver
	}
	if err == nil && state.any(func(spec *workload.Spec) bool { return spec.Restore.Phase == workload.RestoreDone }) {
		if err := m.hold(s, state, steps); err != nil {
			m.app.Talk("warning: Colloid may still claim the project's ports: %v", err)
		}
	}

	name := m.Project.Spelling
	remedy := "\n  To try again, repeat the command. To give up the move, run `" + cmdline.Format("colloid moved abandon %s", name) + "`."
	m.journal.Released = false
	if len(m.journal.Containers) > 0 {
		m.app.Talk("starting Docker's containers again")
	}
	if err := m.journal.returnToDocker(ctx, m.app, m.docker); err != nil {
		return exit.WithLine(cause, fmt.Sprintf("%s has not moved, and MAY BE DOWN: %v%s", name, err, remedy))
	}
	return exit.WithLine(cause, name+" has not moved, and Docker has it as before"+remedy)
}

// release lets all workloads start. An attempt that has released one has completed the data of all.
func (m *Move) release(s *client.Session) error {
	state, err := m.readState(s)
	if err != nil {
		return err
	}

	isReleased := state.isReleased(m.journal)
	released := map[string]*workload.Spec{}
	for key, spec := range state.specs {
		if !spec.IsBeingMoved() {
			continue
		}

		// Only the attempt that has written this phase knows that Docker has not run since.
		if spec.Restore.Phase != workload.RestoreDone || (!isReleased && spec.Restore.Run != m.attempt.Run) {
			return errTakenOver
		}
		released[key] = spec.Released()
	}

	if len(released) == 0 && !isReleased {
		return errTakenOver
	}
	return deploy.WriteRestoreStep(s, state.registers, released)
}

// await records the release, and waits until it is ready.
func (m *Move) await(ctx context.Context, s *client.Session, steps []*plan.Step, d *deploy.Deployment) (err error) {
	for _, st := range steps {
		st.Spec = st.Spec.Released()
		st.Encoded, _ = workload.Encode(st.Spec) // it has been written
		m.app.Data("%s %s", st.Name(), plan.Created)
		m.app.Result.Add(client.KindWorkload, st.Name(), string(plan.Created))
	}

	d.Steps = steps
	d.Summary = "move from Docker"
	d.Histories = map[string]*deploy.History{m.Project.Name: {Project: m.Project.Name}}
	d.Status, err = s.Status()
	if err != nil {
		return err
	}
	if err := d.Record(s); err != nil {
		return err
	}
	return d.Finish(ctx, s, deploy.WaitFlags{Enabled: true, Timeout: d.Wait.Timeout})
}
