package move

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/docker/engine"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/exit"
	"colloid.net/cli/live"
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

	// Seen may be zero. It is enough to tell that a request is an ordinary deploy. A move reads the cluster again.
	Seen Seen

	// Declare gives a new service with one container a volume at a path, in its spec. It returns the workload's key, which may change.
	Declare func(name, path string) (key string)

	// MayMove is set for `colloid up`. Any other command is refused where that one would move the project.
	MayMove bool
	// OnlyWarns is set for a command that must not ask Docker, because its file may come from anyone.
	OnlyWarns bool
	// LeavesDocker is set if the operator has chosen to start without Docker's data.
	LeavesDocker bool
	// DeclinesLink is set if the operator wants docker to stay Docker's own program.
	DeclinesLink bool

	Confirmed  string // the names in --from-docker, separated by commas
	LinkDocker bool   // Find sets it for the system's cell, unless DeclinesLink is set
	Force      bool
	Attaches   bool // the operator has given --attach
	DryRun     bool
	Allowed    []string // the values of --allow-path
	EnvFiles   []string // those with which the project has been loaded

	Webroots []compose.Webroot // see MakeWebrootsLive

	// The remaining fields are needed only with MayMove.

	File string // see deploy.Deployment
	// Complete returns the project's services without sources, and pinned to the images that [Move.Image] returns.
	Complete func(context.Context, *client.Session, *Move) ([]plan.Desired, error)
	// Deployed is called once the cluster has those services.
	Deployed func()
	// Prepare returns the request for all enabled services of a further project.
	Prepare func(*compose.Project) (Request, error)
}

// Seen is what a command has just read of all workloads.
type Seen struct {
	Registers *client.Registers
	Status    *api.Status
}

// Move is the move of one project, which is a member of a [Set].
type Move struct {
	Request
	set    *Set
	app    *client.App
	docker *engine.Client
	host   string // the ID of this host's cell
	survey *survey

	hasContainerdStore bool
	directories        []live.Candidate // those of this command's plan

	stage     stage
	journal   *journal                 // nil before the first attempt
	images    map[string]*serviceImage // by the key of the workload
	hostPorts []uint64                 // of this host's programs to which the containers are connected
	goal      []plan.Desired           // its part of the set's goal
	proposal  proposal                 // its part of the set's plan
	remarks   []string                 // for the end of the output
}

// Find returns the move that a request needs, or nil if the request is an ordinary deploy. It refuses only a move about
// which no plan could be made. Run reports all other refusals together. The caller must close the set.
func Find(ctx context.Context, s *client.Session, r Request) (*Set, error) {
	name := r.Project.Spelling
	if r.Confirmed != "" && !slices.Contains(r.confirmed(), name) {
		return nil, exit.Rejected(fmt.Sprintf("--from-docker names %.80s, but this project is %s", r.Confirmed, name))
	}

	host, isSystem, err := s.LocalCell()
	if err != nil {
		return nil, err
	}
	if host == "" {
		return nil, r.refuseFlag("this machine is not a host of the cluster\n  Run the command on the Docker host.")
	}

	// Only the system's cell can answer for the system's docker.
	r.LinkDocker = r.LinkDocker || (isSystem && !r.DeclinesLink)

	set := &Set{app: s.App, registries: map[string]*registryAccess{}}
	set.journals, err = readJournal(s.App)
	if err != nil {
		return nil, err
	}

	m := set.newMove(r)
	m.host, set.members = host, []*Move{m}
	if m.isOrdinary() {
		return nil, nil
	}

	state, isMove, err := m.decide(ctx, s, isSystem)
	if !isMove {
		return nil, err
	}

	if !r.DryRun {
		err = set.journals.lock(ctx)
	}
	if err == nil && !set.IsReleased() {
		err = set.withUnfinished(set.check(ctx, s, state))
	}
	if err != nil {
		set.Close()
		return nil, err
	}
	return set, nil
}

// confirmed returns the projects that --from-docker names.
func (r Request) confirmed() []string {
	return strings.FieldsFunc(r.Confirmed, func(r rune) bool { return r == ',' })
}

// findStage sets the project's stage, and returns what the cluster has of the project.
func (m *Move) findStage(s *client.Session) (projectState, error) {
	own, err := m.readState(s)
	if err != nil {
		return own, err
	}
	return own, m.setStage(own)
}

func (m *Move) setStage(own projectState) error {
	whole, err := own.of(m.set.journals.projectsOf(m.Project.Spelling, own)...)
	if err != nil {
		return err
	}

	list, err := movedlist.Read(m.app.Variable)
	if err != nil {
		return exit.Errorf(exit.Failed, "%w", err)
	}

	m.stage = stageOf(own, whole, m.journal, list.Project(m.Project.Spelling) != nil)
	return nil
}

// isOrdinary reports whether Seen shows that the request has nothing to do with a move. Any doubt or error is left to decide.
func (m *Move) isOrdinary() bool {
	if m.Seen.Registers == nil || m.Confirmed != "" {
		return false
	}

	own, err := projectState{registers: m.Seen.Registers, status: m.Seen.Status}.of(m.Project.Name)
	if err != nil || m.setStage(own) != nil {
		return false
	}

	switch m.stage {
	case stageHeld, stageReleased:
		return false
	case stageFinished:
		return true
	}
	return !own.createsData(m.Workloads)
}

// decide reports whether the command has to make or to finish a move. It asks Docker only if it must.
func (m *Move) decide(ctx context.Context, s *client.Session, isSystem bool) (state projectState, isMove bool, err error) {
	state, err = m.findStage(s)
	if err != nil {
		return state, false, err
	}

	name, set := m.Project.Spelling, m.set
	set.stage = m.stage
	mayAsk := !m.OnlyWarns && state.operator.Role != trust.RoleDeploy
	hasStepsLeft := m.stage == stageReleased || (m.stage == stageFinished && len(set.unfinished()) > 0)

	switch isMover := m.MayMove && mayAsk; {
	case isMover && hasStepsLeft:
		set.stage = stageReleased
		return state, true, nil
	case m.stage == stageReleased, m.stage == stageFinished:
		return state, false, nil
	case m.stage == stageHeld && (!isMover || m.LeavesDocker):
		return state, false, exit.Errorf(exit.Failed, "%s", cmdline.BeingHeld(name, true))
	case m.stage == stageHeld:
	case m.LeavesDocker || !state.createsData(m.Workloads):
		return state, false, m.refuseFlag("Colloid already runs " + name + ", which has not come from Docker")
	case !mayAsk:
		m.warnOfDocker(isSystem)
		return state, false, m.refuseFlag("only an admin can move a project from Docker")
	}

	isMove, err = m.askDocker(ctx, state, isSystem)
	return state, isMove, err
}

// askDocker reports whether Docker has the project.
func (m *Move) askDocker(ctx context.Context, state projectState, isSystem bool) (isMove bool, err error) {
	m.docker, err = connect(ctx, m.app)
	if err != nil {
		return false, m.explainSilence(err, isSystem)
	}

	m.set.docker = m.docker
	if err := m.look(ctx); err != nil {
		return false, err
	}

	switch name := m.Project.Spelling; {
	case m.stage == stageUnmoved && !m.isInDocker(state) && !m.hasRunInDocker(ctx, state):
		return false, m.refuseFlag("Docker has no project " + name + "\n  To start a new project, leave out --from-docker.")
	case !m.MayMove:
		return false, exit.Rejected("Docker has the project " + name + " on this host\n" +
			"  To move that project with its data, run `colloid up`. To start without that data, run `colloid up --start-empty`.")
	}
	return true, nil
}

// refuseFlag returns nil, unless the operator has asked for a move that cannot take place.
func (r Request) refuseFlag(reason string) error {
	if r.Confirmed == "" {
		return nil
	}
	return exit.Rejected("--from-docker: " + reason)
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
	return m.see(ctx, all)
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
		m.app.TalkOnce("warning: Docker has no container of %s, so this is no move\n"+
			"  For a project that has run under Docker, the first deploy needs %s.", name, cmdline.Format("--from-docker=%s", name))
	}
	return false
}

// check gathers the members, and the refusals that need no plan. state is that of the first member.
func (set *Set) check(ctx context.Context, s *client.Session, state projectState) error {
	// All further findings would be about the wrong project, or about an update of what the cluster has.
	first := set.first()
	first.declareAnonymousVolumes()
	if obstacles := first.obstacles(state); len(obstacles) > 0 {
		return set.refusal(refusalsOf(obstacles...))
	}

	info, err := set.docker.Info(ctx)
	if err != nil {
		return exit.Wrap("ask Docker for its settings", err)
	}

	set.info = info
	if err := set.gather(ctx, s); err != nil {
		return err
	}

	return set.each(ctx, func(m *Move, ctx context.Context) error {
		if err := m.check(ctx, info); err != nil {
			return err
		}
		return m.findImages(ctx, s)
	})
}

// obstacles returns the reasons why no plan can be made for the project.
func (m *Move) obstacles(state projectState) (messages []string) {
	elsewhere := survey{project: m.Project, own: m.survey.own}
	elsewhere.checkDirectory()
	for _, r := range elsewhere.refusals {
		messages = append(messages, r.Message())
	}

	if len(messages) > 0 {
		return messages
	}
	return state.obstacles(m.Project.Spelling, m.Workloads)
}

// check adds the refusals that Docker alone shows to the survey.
func (m *Move) check(ctx context.Context, info engine.Info) error {
	m.hasContainerdStore = info.HasContainerdStore()
	if err := m.survey.check(); err != nil {
		return exit.Wrap("look at Docker's data", err)
	}
	if err := m.checkContainers(ctx); err != nil {
		return exit.Wrap("look at Docker's containers", err)
	}

	if info.RemapsUsers() && len(m.survey.sources) > 0 {
		m.survey.refuse("Docker runs rootless or with userns-remap, so the files would arrive with the wrong owners\n" +
			"  Deploy with --await-import. Then archive each volume with tar inside a container, and pass that to `colloid volumes import`.")
	}
	return nil
}
