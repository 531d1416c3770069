package link

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/docker/commands"
	"colloid.net/cli/docker/engine"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/exit"
	"colloid.net/cli/filetree"
	"colloid.net/cli/instances"
	"colloid.net/internal/livedir"
)

// A step is a part of the answer to a command line. Most answers have one.
type step interface{ run(*runner) error }

// toDocker runs Docker's own program.
type toDocker struct {
	arguments []string
	warning   string // printed first, or ""
}

// toColloid runs a command of the CLI on this host's cluster.
type toColloid struct {
	dialect   client.Dialect
	arguments []string
	// echo, if set, is printed in place of the command's output. Docker prints the names of the containers that it has changed.
	echo    []string
	warning string // printed first, or ""
}

// refusal fails with a message.
type refusal struct{ err error }

// router decides where a command line goes. For a listed name it asks neither Docker nor the cluster, so that the name never reaches
// Docker, whatever has happened to either.
type router struct {
	list        movedlist.List
	added       *additions
	live        livedir.List
	environment client.Environment
	// docker is how advice calls Docker's own program.
	docker     string
	hasCompose bool // Docker's program for the command line is installed

	arguments []string // the whole command line, without the program
	global    []string // the flags before the command
	target    engine.Flags
}

// route returns the steps for a command line of docker or docker-compose.
func (r *router) route(program string, arguments []string) []step {
	r.arguments = arguments
	if program == "docker-compose" {
		if r.environment.Variable("DOCKER_CLI_PLUGIN_ORIGINAL_CLI_COMMAND") != "" { // Docker's own program runs it as a plugin
			return r.unchanged()
		}
		return r.compose(arguments)
	}

	line, err := commands.Find("docker").Parse(arguments)
	isAboutDocker := line.IsSet("help") || line.IsSet("version")
	if err != nil || line.NArg() == 0 || isAboutDocker {
		return r.unchanged()
	}

	r.target = engine.Flags{Host: line.Value("host"), Context: line.Value("context"), Config: line.Value("config")}
	words := line.Args()
	r.global = arguments[:len(arguments)-len(words)]
	if words[0] == "compose" {
		return r.compose(words[1:])
	}

	r.list = r.list.On(r.target.Address(r.environment.Variable))
	if len(r.list) == 0 {
		return r.unchanged()
	}
	return r.command(commands.Canonical(words))
}

func (r *router) unchanged() []step { return []step{toDocker{arguments: r.arguments}} }

func (r *router) command(name string, arguments []string) []step {
	switch name {
	case "exec":
		return r.exec(arguments)
	case "cp":
		return r.copy(arguments)
	case "logs":
		return r.logs(arguments)
	case "start", "stop", "restart", "kill", "rm", "pause", "unpause", "wait":
		return r.oneByOne(name, arguments)
	case "inspect":
		return r.inspect(arguments)
	case "port", "top":
		return r.askOne(name, arguments)
	case "ps":
		return r.ps(arguments)
	case "pull", "build", "tag", "commit", "import", "load":
		return r.changeImages(name, arguments)
	case "run", "create":
		return r.runContainer(name, arguments)
	case "volume rm":
		return r.removeVolumes(arguments)
	case "volume inspect":
		return r.refuseMentions(name, r.withoutLive(commands.Find(name).MentionsIn(arguments)))
	case "stats":
		if !slices.ContainsFunc(arguments, func(word string) bool { _, c := r.list.Container(word); return c != nil }) {
			return []step{toDocker{r.arguments, "Docker does not see the containers that have moved to Colloid; see `colloid stats`"}}
		}
	}

	if c := commands.Find(name); c != nil && c.Treatment == commands.Refused {
		return r.refuseMentions(name, c.MentionsIn(arguments))
	}
	return r.unchanged()
}

// parse reads the arguments of a command. If it cannot, it returns the steps that answer the command line.
func (r *router) parse(command string, arguments []string) (commands.Line, []step) {
	line, err := commands.Find(command).Parse(arguments)
	switch {
	case err == nil && line.IsSet("help"):
		return line, r.unchanged()
	case err == nil:
		return line, nil
	}

	// With an unknown flag, any word may be the container.
	for _, word := range arguments {
		name, _, _ := strings.Cut(word, ":")
		if project, c := r.container(name); c != nil {
			return line, refuse("%s, and docker %s cannot take these flags for it: %v", hasMoved(project, c), command, err)
		}
	}
	return line, r.unchanged()
}

// inProject returns the step that runs a command of the CLI for some containers of a project. The project's file lets that
// command warn of the mounts that are no longer shared with this host.
func inProject(line commands.Line, project *movedlist.Project, c *movedlist.Container, arguments ...[]string) step {
	if refusal := refuseFlags(line, project, c); refusal != nil {
		return refusal
	}

	words := []string{line.Command.Name, "--project-name=" + project.Name, "--project-directory=" + project.Directory}
	return toColloid{dialect: client.DialectDocker, arguments: append(words, slices.Concat(arguments...)...)}
}

func (r *router) exec(arguments []string) []step {
	line, answer := r.parse("exec", arguments)
	if answer != nil {
		return answer
	}

	project, c := r.container(line.Arg(0))
	if c == nil {
		return r.unchanged()
	}

	// Compose reads input and allocates a terminal by default, and Docker does neither.
	streams := []string{fmt.Sprint("--interactive=", line.IsSet("interactive")), fmt.Sprint("--no-tty=", !line.IsSet("tty"))}
	variables, err := r.readVariables(line.Values("env-file"))
	if err != nil {
		return []step{refusal{err}}
	}

	run := inProject(line, project, c, streams, variables, line.Repeat("env", "user", "workdir"), []string{c.Name}, line.Args()[1:])
	if line.IsSet("interactive") && line.IsSet("tty") {
		return []step{needsTerminal{run}}
	}
	return []step{run}
}

// readVariables returns an --env for each line of some files of `docker exec --env-file`. Such a file has no quotes or escapes.
func (r *router) readVariables(files []string) (flags []string, err error) {
	for _, file := range files {
		text, err := (&client.App{Environment: r.environment}).ReadProjectInput(new(filetree.Project), file)
		if err != nil {
			return nil, err
		}

		for line := range strings.Lines(strings.TrimPrefix(string(text), "\ufeff")) {
			line = strings.TrimRight(strings.TrimLeft(line, " \t"), "\r\n")
			if line != "" && !strings.HasPrefix(line, "#") {
				flags = append(flags, "--env="+line)
			}
		}
	}
	return flags, nil
}

// needsTerminal runs a step only if standard input is a terminal, as `docker exec -it` does. A terminal would alter piped data.
type needsTerminal struct{ step }

func (r *router) copy(arguments []string) []step {
	line, answer := r.parse("cp", arguments)
	if answer != nil {
		return answer
	}

	for i, argument := range line.Args() {
		name, file, isRemote := strings.Cut(argument, ":")
		if !isRemote || path.IsAbs(argument) {
			continue
		}

		project, c := r.container(name)
		if c == nil {
			continue
		}

		files := slices.Clone(line.Args())
		files[i] = c.Name + ":/" + strings.TrimPrefix(file, "/") // Docker starts a relative path at the container's root
		return []step{inProject(line, project, c, line.Repeat("archive"), []string{"--"}, files)}
	}
	return r.unchanged()
}

func (r *router) logs(arguments []string) []step {
	line, answer := r.parse("logs", arguments)
	if answer != nil {
		return answer
	}

	project, c := r.container(line.Arg(0))
	if c == nil || line.NArg() > 1 {
		return r.unchanged()
	}
	return []step{inProject(line, project, c, line.Repeat("follow", "timestamps", "tail", "since", "until"), []string{"--no-log-prefix", c.Name})}
}

// askOne routes a question about the container that is the first argument.
func (r *router) askOne(command string, arguments []string) []step {
	line, answer := r.parse(command, arguments)
	if answer != nil {
		return answer
	}

	project, c := r.container(line.Arg(0))
	switch {
	case c == nil:
		return r.unchanged()
	case command == "top":
		return []step{processList{containers: only(project, c), psArguments: line.Args()[1:]}}
	}
	return []step{portList{containers: only(project, c), port: line.Arg(1)}}
}

// oneByOne routes each target of a command by itself. Neighbours with one destination share a step, so that Colloid can
// start a service together with its dependency.
func (r *router) oneByOne(command string, arguments []string) (steps []step) {
	line, answer := r.parse(command, arguments)
	if answer != nil {
		return answer
	}

	projectOf := func(name string) *movedlist.Project {
		project, _ := r.container(name)
		return project
	}
	if !slices.ContainsFunc(line.Args(), func(name string) bool { return projectOf(name) != nil }) {
		return r.unchanged()
	}

	for rest := line.Args(); len(rest) > 0; {
		project := projectOf(rest[0])
		count := slices.IndexFunc(rest, func(name string) bool { return projectOf(name) != project })
		if count < 0 {
			count = len(rest)
		}

		if project == nil {
			steps = append(steps, toDocker{arguments: slices.Concat(r.before(arguments), dockersFlags(line), rest[:count])})
		} else {
			steps = append(steps, r.onContainers(line, project, rest[:count])...)
		}
		rest = rest[count:]
	}
	return steps
}

// before returns the words of the command line that come before some arguments of its command.
func (r *router) before(arguments []string) []string {
	return r.arguments[:len(r.arguments)-len(arguments)]
}

// dockersFlags returns the flags of a line for Docker's own program. Its versions agree on -t, but not on the long name of that flag.
func dockersFlags(line commands.Line) []string {
	flags := line.Repeat()
	for i, flag := range flags {
		if seconds, isTimeout := strings.CutPrefix(flag, "--timeout="); isTimeout {
			flags[i] = "-t=" + seconds
		}
	}
	return flags
}

// onContainers returns the steps for those targets of oneByOne that belong to one project.
func (r *router) onContainers(line commands.Line, project *movedlist.Project, names []string) (steps []step) {
	command, signal := line.Command.Name, line.Value("signal")
	if command == "wait" {
		for _, name := range names {
			steps = append(steps, exitWait{containers: only(r.list.Container(name))})
		}
		return steps
	}

	var flags []string
	var warning string
	switch seconds := cmp.Or(line.Value("timeout"), line.Value("time")); {
	case command == "kill":
		flags = line.Repeat("signal")
	case command == "rm":
		flags = []string{"--force", fmt.Sprint("--stop=", line.IsSet("force"))}
	case instances.IsKill(signal):
		flags = []string{"--grace=0"}
	case seconds != "":
		flags = []string{"--grace=" + seconds}
	}
	if command != "kill" && signal != "" && !instances.IsKill(signal) {
		warning = "the containers of " + project.Name + " get their stop_signal, and not the signal of -s"
	}

	_, first := r.list.Container(names[0])
	run := inProject(line, project, first, flags, names)
	if change, isAllowed := run.(toColloid); isAllowed {
		change.echo, change.warning = names, warning
		run = change
	}

	if command != "kill" { // any other command ends the container, whatever the signal
		signal = ""
	}
	return []step{sparing(run, command, signal, project.Name)}
}

func refuse(format string, arguments ...any) []step {
	return []step{refusal{exit.Errorf(exit.Usage, format, arguments...)}}
}
