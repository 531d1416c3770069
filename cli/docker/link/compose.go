package link

import (
	"cmp"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/docker/commands"
	"colloid.net/cli/docker/engine"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/exit"
)

// identity is what can be told about the project that Docker Compose would select.
type identity struct {
	name      string // "" if it cannot be told
	directory string
	isAbove   bool // the Compose file is in a parent of the working directory, where Colloid would not look
}

func (r *router) compose(arguments []string) []step {
	// After an unknown flag, the project is still that of the flags so far.
	line, unknown := commands.Find("compose").Parse(arguments)
	f := client.ProjectFlags{
		Files: line.Values("file"), Name: line.Value("project-name"), EnvFiles: line.Values("env-file"), Directory: line.Value("project-directory"),
	}

	command := line.Arg(0)
	r.target.Host, r.target.Context = cmp.Or(line.Value("host"), r.target.Host), cmp.Or(line.Value("context"), r.target.Context)
	r.list = r.list.On(r.target.Address(r.environment.Variable))

	isBare := unknown == nil && command == ""
	asksForHelp := isBare || command == "help" || line.IsSet("help")
	asksForVersion := line.IsSet("version") || (command == "version" && r.hasCompose)
	switch {
	case len(r.list) == 0 || asksForHelp || asksForVersion:
		return r.unchanged()
	case command == "ls":
		return r.listProjects(line.Args()[1:])
	}

	id := identify(r.environment, f)
	project := r.list.Project(id.name)
	if id.name == "" {
		project = r.list.InDirectory(id.directory)
	}

	switch {
	case project == nil && slices.Contains([]string{"up", "run", "create"}, command):
		f.Profiles = line.Values("profile")
		if refusal := r.refuseMovedNetwork(command, f, id); refusal != nil {
			return refusal
		}
		return r.refuseMentions("run", mentionsOf(r.environment, f, id))
	case project == nil:
		return r.unchanged()
	case unknown != nil:
		return refuse("project %s has moved to Colloid, which cannot take these flags: %v", project.Name, unknown)
	}
	return r.composeCommand(line, project, id)
}

// composeCommand returns the steps for a command of Docker Compose on a moved project. line has the flags before the command.
func (r *router) composeCommand(line commands.Line, project *movedlist.Project, id identity) []step {
	const unsupported = "project %s has moved to Colloid, which does not support docker compose %s\n  %s"
	name := line.Arg(0)
	c := commands.Find("compose " + name)
	switch {
	case c == nil:
		return refuse(unsupported, project.Name, name, "See `colloid --help`.")
	case c.Treatment == commands.Refused:
		return refuse(unsupported, project.Name, name, c.Note)
	case c.Treatment == commands.Passed && name != "version":
		return r.unchanged()
	}

	own, err := c.Parse(slices.Concat(line.Repeat("dry-run"), line.Args()[1:]))
	if err != nil {
		return refuse("docker compose %s: %v\n  Project %s has moved to Colloid. For Colloid's own flags, run `colloid` itself.", name, err, project.Name)
	}
	if f := own.FlagWith(commands.Refused); f != nil {
		return refuse(unsupported, project.Name, name+" --"+f.Name, f.Note)
	}

	isDockers := own.FlagWith(commands.Passed) != nil && name != "version"
	if isDockers || (own.IsSet("help") && !c.IsInColloid()) {
		return r.unchanged()
	}

	if slices.Contains(serviceQuestions, name) {
		r.completeList()
	}
	return []step{sparing(composeStep(line, own, project, id), name, own.Value("signal"), project.Name)}
}

// refuseMovedNetwork refuses to start a project of Docker in a network whose other members have moved, or returns nil. A site
// behind a moved proxy would start, and get no visitor.
func (r *router) refuseMovedNetwork(command string, f client.ProjectFlags, id identity) []step {
	if command != "up" || !slices.ContainsFunc(r.list, func(p movedlist.Project) bool { return len(p.Networks) > 0 }) {
		return nil
	}

	file := load(r.environment, f, id)
	if file == nil {
		return nil
	}

	for _, network := range file.DockerNetworks() {
		if moved := r.list.Excluding(file.Spelling, network); moved != nil {
			return refuse("project %s joins the network %s, which has moved to Colloid with %s, so under Docker it would reach none of those services\n"+
				"  To run the project beside them, run `colloid up -d`. To run it under Docker anyway, call %s in place of docker.",
				file.Spelling, network, moved.Name, r.docker)
		}
	}
	return nil
}

// composeStep returns the step that runs a command of Docker Compose on a moved project. own has the flags after the command.
func composeStep(line, own commands.Line, project *movedlist.Project, id identity) step {
	flags := line.Repeat("file", "project-name", "env-file", "project-directory", "profile", "ansi", "no-ansi", "verbose")
	if id.isAbove {
		flags = append(flags, "--project-directory="+id.directory)
	}
	if line.IsSet("dry-run") {
		flags = append(flags, "--dry-run")
	}

	inColloid := func(command string, arguments ...string) toColloid {
		return toColloid{dialect: client.DialectCompose, arguments: slices.Concat([]string{command}, flags, arguments)}
	}

	command, arguments := line.Arg(0), line.Args()[1:]
	switch command {
	case "version": // Docker Compose is not installed
		return toColloid{dialect: client.DialectCompose, arguments: line.Args()}
	case "create":
		return inColloid("up", append([]string{"--no-start"}, arguments...)...)
	case "pull":
		return pullInDocker{inColloid(command, arguments...), project}
	}

	if slices.Contains(serviceQuestions, command) {
		return askServices(own, project, inColloid("down", "--yes"))
	}
	if command == "down" && own.IsSet("volumes") && own.NArg() == 0 {
		return withoutOldVolumes{inColloid(command, arguments...), project}
	}
	return inColloid(command, arguments...)
}

// serviceQuestions are the commands of Docker Compose that the link answers itself.
var serviceQuestions = []string{"images", "port", "top", "wait"}

// askServices returns the step for one of the serviceQuestions. down stops the project.
func askServices(own commands.Line, project *movedlist.Project, down step) step {
	services := own.Args()
	if own.Command.Name == "compose port" {
		if own.NArg() != 2 {
			return refuse("docker compose port needs a service and a port")[0]
		}
		services = services[:1]
	}

	for _, service := range services {
		if !slices.ContainsFunc(project.Containers, func(c movedlist.Container) bool { return c.Service == service }) {
			return refusal{exit.Errorf(exit.Failed, "project %s has no container of a service %.80s\n  See `docker compose ps --all`.", project.Name, service)}
		}
	}

	selected := *project
	selected.Containers = slices.DeleteFunc(slices.Clone(project.Containers), func(c movedlist.Container) bool {
		isOtherReplica := own.Changed("index") && own.Value("index") != "0" && own.Value("index") != strconv.Itoa(c.Number)
		return isOtherReplica || (len(services) > 0 && !slices.Contains(services, c.Service))
	})

	containers := movedlist.List{selected}
	switch own.Command.Name {
	case "compose images":
		return imageList{containers: containers, format: own.Value("format"), isQuiet: own.IsSet("quiet")}
	case "compose port":
		return portList{containers: containers, port: own.Arg(1) + "/" + cmp.Or(own.Value("protocol"), "tcp"), isCompose: true}
	case "compose top":
		return processList{containers: containers, isCompose: true}
	}

	if !own.IsSet("down-project") {
		down = nil
	}
	return exitWait{containers: containers, isCompose: true, then: down}
}

// withoutOldVolumes runs a step only once Docker has none of a project's volumes. Until then, `docker compose down -v` may well
// be meant to clean up Docker's copy.
type withoutOldVolumes struct {
	step
	project *movedlist.Project
}

func (s withoutOldVolumes) run(r *runner) error {
	var old []string
	if r.hasDocker() && len(s.project.Volumes) > 0 {
		text, err := engine.New(s.project.Engine, r.Variable, r.app().AsRoot()).Run(r.ctx, "volume", "ls", "--quiet")
		if err != nil {
			return exit.Errorf(exit.Failed, "nothing was deleted, because Docker cannot say whether it has the old volumes of %s\n%s",
				s.project.Name, s.deleteCurrent())
		}
		old = slices.DeleteFunc(strings.Fields(string(text)), func(name string) bool { return !slices.Contains(s.project.Volumes, name) })
	}

	commands := deleteOldFiles(r.liveDirectories(), r.dockerName(), old)
	if len(commands) == 0 {
		return s.step.run(r)
	}
	return exit.Errorf(exit.Usage, "nothing was deleted, because project %s has moved to Colloid, and its volumes exist twice\n"+
		"  To delete Docker's old copy, run `%s`.\n%s", s.project.Name, strings.Join(commands, "` and `"), s.deleteCurrent())
}

func (s withoutOldVolumes) deleteCurrent() string {
	return "  To delete the current data, run `colloid down --volumes` in " + s.project.Directory + "."
}

// identify returns the project that Docker Compose would select.
func identify(environment client.Environment, f client.ProjectFlags) identity {
	id := identity{name: f.Name, directory: f.Directory}
	files := filesOf(environment, f)

	switch {
	case f.Directory != "":
	case len(files) > 0:
		id.directory = filepath.Dir(files[0])
	default:
		id.directory, id.isAbove = findDirectory()
	}

	id.name = cmp.Or(id.name, environment.Variable("COMPOSE_PROJECT_NAME"))
	if id.name != "" {
		return id
	}

	if readsPipe(environment, f) {
		id.directory = cmp.Or(f.Directory, ".")
	}
	if file := load(environment, f, id); file != nil {
		id.name = file.Spelling
	}
	return id
}

// mentionsOf returns the volumes and containers that a project of Docker uses in any profile. Its file may call a volume of a
// moved project external.
func mentionsOf(environment client.Environment, f client.ProjectFlags, id identity) (m commands.Mentions) {
	f.Profiles = []string{"*"}
	file := load(environment, f, id)
	if file == nil {
		return m
	}

	for _, volume := range file.Model().Volumes {
		m.Volumes = append(m.Volumes, commands.Mention{Name: volume.Name})
	}
	for _, service := range file.Model().Services {
		for _, source := range append(service.VolumesFrom, service.NetworkMode) {
			if rest, isContainer := strings.CutPrefix(source, "container:"); isContainer {
				name, _, _ := strings.Cut(rest, ":")
				m.Containers = append(m.Containers, commands.Mention{Name: name})
			}
		}
	}
	return m
}

// load returns a project of which only the names may be used, or nil. It reads any file that Docker Compose would.
func load(environment client.Environment, f client.ProjectFlags, id identity) *compose.Project {
	if readsPipe(environment, f) {
		return nil
	}

	o := compose.Options{Files: f.Files, Name: f.Name, Directory: f.Directory, EnvFiles: f.EnvFiles, Profiles: f.Profiles}
	if id.isAbove {
		o.Directory = id.directory
	}

	environment.Errors = io.Discard
	a := &client.App{Environment: environment, KeepsDefinitions: true}
	project, _ := a.FindProject(o, []string{"/"}) // the program that gets the command checks the file, and reports an error
	return project.File
}

func filesOf(environment client.Environment, f client.ProjectFlags) []string {
	if len(f.Files) > 0 {
		return f.Files
	}
	return filepath.SplitList(environment.Variable("COMPOSE_FILE"))
}

// readsPipe reports whether loading a project would take input away from the program that gets the command.
func readsPipe(environment client.Environment, f client.ProjectFlags) bool {
	return slices.ContainsFunc(slices.Concat(filesOf(environment, f), f.EnvFiles), isPipe)
}

func isPipe(path string) bool {
	info, err := os.Stat(path)
	return path == "-" || (err == nil && info.Mode()&(os.ModeNamedPipe|os.ModeSocket) != 0)
}

// findDirectory returns the nearest directory with a Compose file, from the working directory up, or else the working directory.
func findDirectory() (directory string, isAbove bool) {
	start, err := os.Getwd()
	if err != nil {
		return ".", false
	}

	for directory := start; ; directory = filepath.Dir(directory) {
		if compose.HasDefaultFile(directory) {
			return directory, directory != start
		}
		if directory == filepath.Dir(directory) {
			return start, false
		}
	}
}
