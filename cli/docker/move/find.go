package move

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/docker/engine"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/exit"
	"colloid.net/cli/plan"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/trust"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// Request is a command that deploys services of a Compose project.
type Request struct {
	Project   *compose.Project
	Workloads []plan.Desired // the selected services, whose images need not be pinned

	// Declare gives a new service with one container a volume at a path, in its spec. It returns the workload's key, which may change.
	Declare func(name, path string) (key string)

	// MayMove is set for `colloid up`. Any other command is refused where that one would move the project.
	MayMove bool
	// OnlyWarns is set for a command that must not ask Docker, because its file may come from anyone.
	OnlyWarns bool
	// LeavesDocker is set if the operator has chosen to start without Docker's data.
	LeavesDocker bool

	Confirmed  string // the value of --from-docker
	LinkDocker bool
	Force      bool
}

// Move is the move of one project.
type Move struct {
	Request
	app    *client.App
	docker *engine.Client
	host   string // the ID of this host's cell
	survey *survey

	hasContainerdStore bool

	stage     stage
	journal   *journal                 // nil before the first attempt
	images    map[string]*serviceImage // by the key of the workload
	hostPorts []uint64                 // of this host's programs to which the containers are connected
	attempt   plan.Move
	remarks   []string // for the end of the output
}

// errBusy means that another process has the lock of the project.
var errBusy = exit.Errorf(exit.Conflict, "another command is moving this project from Docker\n  Wait for that command.")

// Find returns the move that a request needs, or nil if the request is an ordinary deploy. It refuses only a move about
// which no plan could be made. Run reports all other refusals together.
func Find(ctx context.Context, s *client.Session, r Request) (*Move, error) {
	m := &Move{Request: r, app: s.App}
	name := r.Project.Spelling
	if r.Confirmed != "" && r.Confirmed != name {
		return nil, exit.Rejected(fmt.Sprintf("--from-docker names %.80s, but this project is %s", r.Confirmed, name))
	}

	host, isSystem, err := s.LocalCell()
	if err != nil {
		return nil, err
	}

	m.host = host
	if m.host == "" {
		return nil, m.refuseFlag("this machine is not a host of the cluster\n  Run the command on the Docker host.")
	}

	state, err := readState(s, r.Project.Name)
	if err != nil {
		return nil, err
	}

	list, err := movedlist.Read(s.App.Variable)
	if err != nil {
		return nil, exit.Errorf(exit.Failed, "%w", err)
	}

	m.journal = loadJournal(s.App, name)
	m.stage = stageOf(state, m.journal, list.Project(name) != nil)
	mayAsk := !r.OnlyWarns && state.operator.Role != trust.RoleDeploy

	switch isMover := r.MayMove && mayAsk; {
	case m.stage == stageReleased && isMover:
		return m, nil
	case m.stage == stageReleased, m.stage == stageFinished:
		return nil, nil
	case m.stage == stageHeld && (!isMover || r.LeavesDocker):
		return nil, exit.Errorf(exit.Failed, "%s", cmdline.BeingHeld(name, true))
	case m.stage == stageHeld:
	case r.LeavesDocker || !state.createsData(r.Workloads):
		return nil, m.refuseFlag("Colloid already runs " + name + ", which has not come from Docker")
	case !mayAsk:
		m.warnOfDocker(isSystem)
		return nil, m.refuseFlag("only an admin can move a project from Docker")
	}

	m.docker, err = connect(ctx, s.App)
	if err != nil {
		return nil, m.explainSilence(err, isSystem)
	}
	if err := m.look(ctx); err != nil {
		return nil, err
	}

	switch {
	case m.stage == stageUnmoved && !m.isInDocker(state) && !m.hasRunInDocker(ctx, state):
		return nil, m.refuseFlag("Docker has no project " + name + "\n  To start a new project, leave out --from-docker.")
	case !r.MayMove:
		return nil, exit.Rejected("Docker has the project " + name + " on this host\n" +
			"  To move that project with its data, run `colloid up`. To start without that data, run `colloid up --start-empty`.")
	}

	m.declareAnonymousVolumes()
	if err := m.check(ctx, state); err != nil {
		return nil, m.withUnfinished(err)
	}
	return m, m.findImages(ctx, s)
}

// IsReleased reports whether an earlier command has released the project. The caller then calls Resume, deploys as usual, waits
// until the project is ready, and calls Finish.
func (m *Move) IsReleased() bool { return m.stage == stageReleased }

// refuseFlag returns nil, unless the operator has asked for a move that cannot take place.
func (m *Move) refuseFlag(reason string) error {
	if m.Confirmed == "" {
		return nil
	}
	return exit.Rejected("--from-docker: " + reason)
}

// withUnfinished reminds the operator that the site may be down, because an earlier attempt has been interrupted.
func (m *Move) withUnfinished(err error) error {
	if err == nil || m.stage != stageHeld {
		return err
	}

	name := m.Project.Spelling
	return exit.WithLine(err, "the move of "+name+" is unfinished, and Docker's containers may be stopped\n"+
		"  To return to Docker, run `"+cmdline.Format("colloid moved abandon %s", name)+"`.")
}

func (m *Move) warnOfDocker(isSystem bool) {
	if isSystem && engine.DataDirectory(m.app.Variable) != "" {
		m.app.TalkOnce("warning: this host has Docker, and %s gets none of Docker's data\n"+
			"  To move a project from Docker, an admin runs `colloid up` in its directory on this host.", m.Project.Spelling)
	}
}

// explainSilence returns the error for a Docker that cannot be asked, or nil if it can have no data.
func (m *Move) explainSilence(cause error, isSystem bool) error {
	directory := ""
	if isSystem {
		directory = engine.DataDirectory(m.app.Variable)
	}

	switch {
	case m.stage == stageHeld || m.Confirmed != "":
		return exit.Errorf(exit.Failed, "cannot ask Docker for %s: %w\n  Start Docker, and repeat the command.", m.Project.Spelling, cause)
	case directory == "":
		return nil
	}
	return exit.Errorf(exit.Failed, "%s may have data of %s, but Docker cannot be asked: %w\n"+
		"  Start Docker, and use an account that may run docker or has sudo without a password.\n"+
		"  To start without Docker's data, run `colloid up --start-empty`.", directory, m.Project.Spelling, cause)
}

// connect returns the client for this host's engine, and an error unless that engine answers.
func connect(ctx context.Context, a *client.App) (*engine.Client, error) {
	docker := engine.New(engine.Address(a.Variable), a.Variable, a.AsRoot())
	return docker, docker.Ping(ctx)
}

// look asks Docker what it has now.
func (m *Move) look(ctx context.Context) error {
	all, err := m.docker.Inventory(ctx)
	if err != nil {
		return exit.Wrap("ask Docker for "+m.Project.Spelling, err)
	}

	list, err := movedlist.Read(m.app.Variable)
	if err != nil {
		return exit.Errorf(exit.Failed, "%w", err)
	}

	isThis := func(p movedlist.Project) bool { return p.Name == m.Project.Spelling }
	m.survey = &survey{project: m.Project, workloads: m.Workloads, docker: all, listed: slices.DeleteFunc(list, isThis), force: m.Force}
	m.survey.hasFiles = func(path string) (bool, error) {
		first, err := m.app.AsRoot().Output(ctx, "find", path, "!", "-type", "d", "-print", "-quit")
		return len(first) > 0, err
	}

	m.survey.divide()
	return nil
}

// isInDocker reports whether the request would start something new beside Docker's project. If Colloid has the project already,
// only the data for its new volumes counts.
func (m *Move) isInDocker(state projectState) bool {
	if len(state.specs) == 0 {
		return m.survey.hasProject()
	}

	return slices.ContainsFunc(m.Workloads, func(d plan.Desired) bool {
		return slices.ContainsFunc(d.Spec.Volumes, func(v workload.Volume) bool { return !state.mounts(v.Name) && m.survey.hasDataOf(d, v) })
	})
}

// hasRunInDocker reports whether a project of which Docker has no trace has run there nevertheless. Only the operator knows that
// of a project whose data is all in directories, after `docker compose down`.
func (m *Move) hasRunInDocker(ctx context.Context, state projectState) bool {
	if len(state.specs) > 0 || !m.MayMove || !m.survey.hasPaths() {
		return false
	}
	if m.Confirmed != "" {
		return true
	}

	isLikely := slices.ContainsFunc(m.Workloads, func(d plan.Desired) bool {
		if !mountsExistingPath(d) {
			return false
		}
		image, _ := m.imageOf(ctx, d) // this only decides about a question
		return image != nil
	})

	name := m.Project.Spelling
	if isLikely && m.app.IsInteractive() {
		return m.app.Ask("Docker has an image of %s, but no container. Has the project run under Docker on this host? [y/N]", name) == client.Yes
	}
	if isLikely {
		m.app.TalkOnce("warning: Docker has no container of %s, so this is no move, and docker commands do not reach the project\n"+
			"  For a project that has run under Docker, the first deploy needs %s.", name, cmdline.Format("--from-docker=%s", name))
	}
	return false
}

// check gathers the refusals that need no plan.
func (m *Move) check(ctx context.Context, state projectState) error {
	info, err := m.docker.Info(ctx)
	if err != nil {
		return exit.Wrap("ask Docker for its settings", err)
	}

	m.hasContainerdStore = info.HasContainerdStore()
	if err := m.survey.check(); err != nil {
		return exit.Wrap("look at Docker's data", err)
	}

	// All further findings would be about the wrong project.
	if m.survey.isElsewhere {
		return m.refusal(m.survey.refusals)
	}

	if err := m.checkContainers(ctx); err != nil {
		return exit.Wrap("look at Docker's containers", err)
	}
	if info.RemapsUsers() && len(m.survey.sources) > 0 {
		m.survey.refuse("Docker runs rootless or with userns-remap, so the files would arrive with the wrong owners\n" +
			"  Deploy with --await-import. Then archive each volume with tar inside a container, and pass that to `colloid volumes import`.")
	}

	// A plan would describe an update of what the cluster has.
	if obstacles := state.obstacles(m.Project.Spelling, m.Workloads); len(obstacles) > 0 {
		return m.refusal(append(m.standing(m.survey.refusals), refusalsOf(obstacles...)...))
	}
	return nil
}

// projectState is what the cluster has of a project.
type projectState struct {
	registers *client.Registers
	specs     map[string]*workload.Spec // by key
	status    *api.Status
	operator  trust.Operator
}

func (m *Move) readState(s *client.Session) (projectState, error) {
	return readState(s, m.Project.Name, plan.Goal{Workloads: m.Workloads}.Keys()...)
}

// readState also reads some keys that need not exist, so that they can be written.
func readState(s *client.Session, project string, keys ...string) (state projectState, err error) {
	state.registers, err = s.ReadAll(keys...)
	if err != nil {
		return state, err
	}

	state.operator = state.registers.Operator()
	state.specs = map[string]*workload.Spec{}
	for _, stored := range state.registers.All() {
		values := client.SpecsIn(stored)
		if len(values) == 0 || values[0].Project != project {
			continue
		}

		// Of concurrent values, a released one outranks the holds that it has ended.
		spec := cmp.Or(workload.HeldBy(values), values[max(slices.IndexFunc(values, isRunnable), 0)])
		state.specs[stored.Key] = spec

		// A hold says that its volumes may be deleted, so no host may make one up.
		if err := stored.CheckSigned(); err != nil && spec.IsBeingMoved() {
			return state, err
		}
	}

	state.status, err = s.Status()
	return state, err
}

func (p projectState) any(matches func(*workload.Spec) bool) bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(p.specs)), matches)
}

func (p projectState) mounts(volume string) bool {
	return p.any(func(spec *workload.Spec) bool {
		return slices.ContainsFunc(spec.Volumes, func(v workload.Volume) bool { return v.Name == volume })
	})
}

// createsData reports whether some workloads begin the project, or mount a volume that it has not had.
func (p projectState) createsData(workloads []plan.Desired) bool {
	return len(p.specs) == 0 || slices.ContainsFunc(workloads, func(d plan.Desired) bool {
		return slices.ContainsFunc(d.Spec.Volumes, func(v workload.Volume) bool { return !p.mounts(v.Name) })
	})
}

// groups returns the volume groups of the workloads that a move holds.
func (p projectState) groups() (names []string) {
	for _, key := range slices.Sorted(maps.Keys(p.specs)) {
		if spec := p.specs[key]; spec.IsBeingMoved() && len(spec.Volumes) > 0 {
			names = with(names, spec.VolumeGroup(key, 0))
		}
	}
	return names
}

// obstacles refuses to move into anything that the cluster has, unless an earlier attempt has created it. A move empties its groups.
func (p projectState) obstacles(name string, workloads []plan.Desired) (refusals []string) {
	if p.any(func(spec *workload.Spec) bool { return !spec.IsBeingMoved() }) {
		return []string{"both Docker and Colloid have the project " + name + "\n" +
			"  To keep Colloid's project, and start its new volumes without Docker's data, add --start-empty.\n" +
			"  To move Docker's project, first delete Colloid's with `" + cmdline.Format("colloid delete -p %s --volumes", name) + "`."}
	}

	all := p.registers.Specs()
	for _, d := range workloads {
		group := d.Spec.VolumeGroup(d.Key, 0)
		if len(d.Spec.Volumes) == 0 {
			continue
		}

		isForeignUser := func(key string) bool { return p.specs[key] == nil && all[key].IsVolumeGroup(key, group) }
		switch {
		case slices.ContainsFunc(slices.Collect(maps.Keys(all)), isForeignUser):
			refusals = with(refusals, "Colloid already has the volume "+group+", in another project\n  Give the volume another name.")
		case plan.FindVolume(p.status, group) != nil && !slices.Contains(p.groups(), group):
			refusals = with(refusals, "Colloid already has the volume "+group+"\n"+
				"  To run the project on that volume, and leave Docker alone, add --start-empty.\n"+
				"  To move Docker's data instead, first delete the volume with `"+cmdline.Format("colloid volumes rm %s", group)+"`.")
		}
	}
	return refusals
}
