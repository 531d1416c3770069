package link

import (
	"cmp"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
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

// otherComposeCommands has the remedies for the commands of Docker Compose whose names mean something else in the CLI.
var otherComposeCommands = map[string]string{
	"events":  "Use `colloid events`.",
	"images":  "Use `colloid ps`, which shows the image of each container.",
	"top":     "Use `colloid stats`, or run ps with `colloid exec`.",
	"volumes": "Use `colloid volumes`.",
}

func (r *router) compose(target engine.Flags, arguments []string) []step {
	var f client.ProjectFlags
	line := commandLine{FlagSet: newFlags()}
	line.StringArrayVarP(&f.Files, "file", "f", nil, "")
	line.StringVarP(&f.Name, "project-name", "p", "", "")
	line.StringArrayVar(&f.EnvFiles, "env-file", nil, "")
	line.StringVar(&f.Directory, "project-directory", "", "")
	line.StringVarP(&target.Host, "host", "H", target.Host, "")
	line.StringVarP(&target.Context, "context", "c", target.Context, "")
	addFlags(line.FlagSet, "profile= ansi= progress= parallel= no-ansi compatibility dry-run all-resources verbose h,help v,version")

	// After an unknown flag, the project is still that of the flags so far.
	unknown := line.Parse(arguments)
	command := line.Arg(0)
	r.list = r.list.On(target.Address(r.environment.Variable))

	isBare := unknown == nil && command == ""
	asksForHelp := isBare || command == "help" || line.isSet("help")
	asksForVersion := line.isSet("version") || (command == "version" && r.hasCompose)
	switch {
	case len(r.list) == 0 || asksForHelp || asksForVersion:
		return r.unchanged()
	case command == "ls":
		return []step{toDocker{r.arguments, "this list lacks the projects that have moved to Colloid; see `colloid ls`"}}
	}

	id := identify(r.environment, f)
	project := r.list.Project(id.name)
	if id.name == "" {
		project = r.list.InDirectory(id.directory)
	}

	_, isSupported := composeFlags[command]
	switch {
	case project == nil && slices.Contains([]string{"up", "run", "create"}, command):
		f.Profiles = line.values("profile")
		if refusal := r.refuseMovedNetwork(command, f, id); refusal != nil {
			return refusal
		}
		return r.refuseMentions("run", mentionsOf(r.environment, f, id))
	case project == nil:
		return r.unchanged()
	case unknown != nil:
		return refuse("project %s has moved to Colloid, which cannot take these flags: %v", project.Name, unknown)
	case !isSupported:
		return refuse("project %s has moved to Colloid, which does not support docker compose %s\n  %s", project.Name, command,
			cmp.Or(otherComposeCommands[command], "See `colloid --help`."))
	}

	own, err := parseComposeCommand(command, line.Args()[1:])
	if err != nil {
		return refuse("docker compose %s: %v\n  Project %s has moved to Colloid. For Colloid's own flags, run `colloid` itself.", command, err, project.Name)
	}
	return []step{sparing(composeStep(line, own, project, id), command, own.value("signal"), project.Name)}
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
func composeStep(line, own commandLine, project *movedlist.Project, id identity) step {
	flags := line.repeat("file", "project-name", "env-file", "project-directory", "profile", "ansi", "progress", "parallel",
		"no-ansi", "compatibility", "dry-run", "all-resources", "verbose")
	if id.isAbove {
		flags = append(flags, "--project-directory="+id.directory)
	}

	command, arguments := line.Arg(0), line.Args()[1:]
	if command == "version" {
		flags = nil
	}

	run := toColloid{dialect: client.DialectCompose, arguments: slices.Concat([]string{command}, flags, arguments)}
	switch {
	case command == "down" && own.isSet("volumes"):
		return withoutOldVolumes{run, project}
	case command == "pull":
		return pullInDocker{run, project}
	}
	return run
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
func mentionsOf(environment client.Environment, f client.ProjectFlags, id identity) (m mentions) {
	f.Profiles = []string{"*"}
	file := load(environment, f, id)
	if file == nil {
		return m
	}

	for _, volume := range file.Model().Volumes {
		m.volumes = append(m.volumes, volume.Name)
	}
	for _, service := range file.Model().Services {
		for _, source := range append(service.VolumesFrom, service.NetworkMode) {
			if rest, isContainer := strings.CutPrefix(source, "container:"); isContainer {
				name, _, _ := strings.Cut(rest, ":")
				m.containers = append(m.containers, name)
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
	project, _ := (&client.App{Environment: environment}).FindProject(o, []string{"/"}) // the program that gets the command reports it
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
