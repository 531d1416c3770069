package link

import (
	"cmp"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"colloid.net/cli/client"
	"colloid.net/cli/docker/engine"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/exit"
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
	echo []string
}

// refusal fails with a message.
type refusal struct{ err error }

// router decides where a command line goes. It asks neither Docker nor the cluster, so that a listed name never reaches
// Docker, whatever has happened to either.
type router struct {
	list        movedlist.List
	live        livedir.List
	environment client.Environment
	// docker is how advice calls Docker's own program.
	docker     string
	hasCompose bool // Docker's program for the command line is installed

	arguments []string // the whole command line, without the program
	global    []string // the flags before the command
}

// route returns the steps for a command line of docker or docker-compose.
func (r *router) route(program string, arguments []string) []step {
	r.arguments = arguments
	if program == "docker-compose" {
		if r.environment.Variable("DOCKER_CLI_PLUGIN_ORIGINAL_CLI_COMMAND") != "" { // Docker's own program runs it as a plugin
			return r.unchanged()
		}
		return r.compose(engine.Flags{}, arguments)
	}

	var target engine.Flags
	set := newFlags()
	set.StringVarP(&target.Host, "host", "H", "", "")
	set.StringVarP(&target.Context, "context", "c", "", "")
	set.StringVar(&target.Config, "config", "", "")
	addFlags(set, "D,debug tls tlsverify l,log-level= tlscacert= tlscert= tlskey=")
	if set.Parse(arguments) != nil || set.NArg() == 0 {
		return r.unchanged()
	}

	words := set.Args()
	r.global = arguments[:len(arguments)-len(words)]
	if words[0] == "compose" {
		return r.compose(target, words[1:])
	}

	r.list = r.list.On(target.Address(r.environment.Variable))
	if len(r.list) == 0 {
		return r.unchanged()
	}
	return r.command(canonical(words))
}

func (r *router) unchanged() []step { return []step{toDocker{arguments: r.arguments}} }

// shortNames has the commands that Docker has under two names, unless they differ only by the word container.
var shortNames = map[string]string{
	"container ls": "ps", "container list": "ps", "container remove": "rm", "container prune": "container prune",
	"image pull": "pull", "image tag": "tag", "image load": "load", "image import": "import",
	"image build": "build", "builder build": "build", "buildx build": "build", "buildx b": "build",
}

// canonical splits a command line into one name for its command, and its arguments.
func canonical(words []string) (command string, arguments []string) {
	if len(words) < 2 {
		return words[0], nil
	}

	if short, exists := shortNames[words[0]+" "+words[1]]; exists {
		return short, words[2:]
	}
	if words[0] == "container" {
		return words[1], words[2:]
	}
	return words[0], words[1:]
}

func (r *router) command(name string, arguments []string) []step {
	switch name {
	case "exec":
		return r.exec(arguments)
	case "cp":
		return r.copy(arguments)
	case "logs":
		return r.logs(arguments)
	case "start", "stop", "restart", "kill", "rm", "pause", "unpause", "wait", "inspect":
		return r.oneByOne(name, arguments)
	case "ps":
		return r.ps(arguments)
	case "pull", "build", "tag", "commit", "import", "load":
		return r.changeImages(name, arguments)
	case "run", "create":
		return r.refuseMentions(name, r.admitLive(name, arguments, mentionsInRun(arguments)))
	case "volume":
		if refusal := r.refuseVolumeRemoval(arguments); refusal != nil {
			return refusal
		}
		return r.refuseMentions(name, r.admitLive(name, arguments, mentionsIn(name, arguments)))
	case "stats":
		if !slices.ContainsFunc(arguments, func(word string) bool { _, c := r.list.Container(word); return c != nil }) {
			return []step{toDocker{r.arguments, "Docker does not see the containers that have moved to Colloid; see `colloid stats`"}}
		}
		return r.refuseMentions(name, mentionsIn(name, arguments))
	case "attach", "checkpoint", "diff", "events", "export", "network", "port", "rename", "top", "update":
		return r.refuseMentions(name, mentionsIn(name, arguments))
	}
	return r.unchanged()
}

// newFlags returns a set that stops at the first argument, and prints nothing.
func newFlags() *pflag.FlagSet {
	set := pflag.NewFlagSet("docker", pflag.ContinueOnError)
	set.SetInterspersed(false)
	set.SetOutput(io.Discard)
	return set
}

// addFlags adds flags that are written as [SHORTHAND,]NAME, with "=" after those that take a value.
func addFlags(set *pflag.FlagSet, flags string) {
	for flag := range strings.FieldsSeq(flags) {
		flag, takesValue := strings.CutSuffix(flag, "=")
		shorthand, name, hasShorthand := strings.Cut(flag, ",")
		if !hasShorthand {
			shorthand, name = "", flag
		}

		if takesValue {
			set.StringArrayP(name, shorthand, nil, "")
		} else {
			set.BoolP(name, shorthand, false, "")
		}
	}
}

// containerFlags has the flags of Docker's commands, as for addFlags: those that Colloid honours, and the others.
var containerFlags = map[string]struct{ honoured, refused string }{
	"exec":    {"i,interactive t,tty e,env= u,user= w,workdir=", "d,detach detach-keys= env-file= privileged"},
	"cp":      {"a,archive L,follow-link q,quiet", ""},
	"logs":    {"f,follow t,timestamps n,tail= since= until=", "details"},
	"start":   {"", "a,attach i,interactive detach-keys= checkpoint= checkpoint-dir="},
	"stop":    {"", "s,signal= t,timeout= time="},
	"restart": {"", "s,signal= t,timeout= time="},
	"kill":    {"s,signal=", ""},
	"rm":      {"f,force l,link v,volumes", ""},
	"inspect": {"f,format= type=", "s,size"},
	"ps":      {"a,all q,quiet no-trunc f,filter= format=", "n,last= l,latest s,size"},
}

// commandLine is a parsed command of Docker.
type commandLine struct {
	*pflag.FlagSet
	command string
}

// parse reads the arguments of a command. If it cannot, it returns the steps that answer the command line.
func (r *router) parse(command string, arguments []string) (commandLine, []step) {
	line := commandLine{newFlags(), command}
	line.SetInterspersed(command != "exec")
	addFlags(line.FlagSet, containerFlags[command].honoured+" "+containerFlags[command].refused+" help")

	// With an unknown flag, any word may be the container.
	err := line.Parse(arguments)
	for _, word := range arguments {
		name, _, _ := strings.Cut(word, ":")
		if project, c := r.list.Container(name); err != nil && c != nil {
			return line, refuse("%s, and docker %s cannot take these flags for it: %v", hasMoved(project, c), command, err)
		}
	}

	if err != nil || line.isSet("help") {
		return line, r.unchanged()
	}
	return line, nil
}

func (l commandLine) isSet(flag string) bool {
	isSet, _ := l.GetBool(flag) // false for a flag that the command lacks
	return isSet
}

func (l commandLine) values(flag string) []string {
	if f := l.Lookup(flag); f != nil {
		return f.Value.(pflag.SliceValue).GetSlice()
	}
	return nil
}

// value returns the last value of a flag, or "".
func (l commandLine) value(flag string) string {
	values := l.values(flag)
	if len(values) == 0 {
		return ""
	}
	return values[len(values)-1]
}

// repeat returns those of the named flags that are set, or all, in their long form. Docker takes an empty value for none.
func (l commandLine) repeat(names ...string) (words []string) {
	l.Visit(func(f *pflag.Flag) {
		if len(names) > 0 && !slices.Contains(names, f.Name) {
			return
		}

		values := []string{f.Value.String()}
		if list, isList := f.Value.(pflag.SliceValue); isList {
			values = list.GetSlice()
		}
		for _, value := range values {
			if value != "" {
				words = append(words, "--"+f.Name+"="+value)
			}
		}
	})
	return words
}

// refusedFlag returns the name of a flag that is set although Colloid does not honour it, or "".
func (l commandLine) refusedFlag() (name string) {
	refused := newFlags()
	addFlags(refused, containerFlags[l.command].refused)
	l.Visit(func(f *pflag.Flag) {
		if refused.Lookup(f.Name) != nil && f.Value.String() != "false" {
			name = f.Name
		}
	})
	return name
}

// inProject returns the step that runs a command of the CLI for some containers of a project. The project's file lets that
// command warn of the mounts that are no longer shared with this host.
func (l commandLine) inProject(project *movedlist.Project, c *movedlist.Container, arguments ...[]string) step {
	if flag := l.refusedFlag(); flag != "" {
		remedy := cmp.Or(flagRemedies[flag], "Leave out the flag.")
		return refuse("%s, which does not support docker %s --%s\n  %s", hasMoved(project, c), l.command, flag, remedy)[0]
	}

	words := []string{l.command, "--project-name=" + project.Name, "--project-directory=" + project.Directory}
	return toColloid{dialect: client.DialectDocker, arguments: append(words, slices.Concat(arguments...)...)}
}

func (r *router) exec(arguments []string) []step {
	line, answer := r.parse("exec", arguments)
	if answer != nil {
		return answer
	}

	project, c := r.list.Container(line.Arg(0))
	if c == nil {
		return r.unchanged()
	}

	// Compose reads input and allocates a terminal by default, and Docker does neither.
	streams := []string{fmt.Sprint("--interactive=", line.isSet("interactive")), fmt.Sprint("--no-tty=", !line.isSet("tty"))}
	run := line.inProject(project, c, streams, line.repeat("env", "user", "workdir"), []string{c.Name}, line.Args()[1:])
	if line.isSet("interactive") && line.isSet("tty") {
		return []step{needsTerminal{run}}
	}
	return []step{run}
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
		project, c := r.list.Container(name)
		if !isRemote || c == nil || path.IsAbs(argument) {
			continue
		}

		files := slices.Clone(line.Args())
		files[i] = c.Name + ":/" + strings.TrimPrefix(file, "/") // Docker starts a relative path at the container's root
		return []step{line.inProject(project, c, line.repeat("archive"), []string{"--"}, files)}
	}
	return r.unchanged()
}

func (r *router) logs(arguments []string) []step {
	line, answer := r.parse("logs", arguments)
	if answer != nil {
		return answer
	}

	project, c := r.list.Container(line.Arg(0))
	if c == nil || line.NArg() > 1 {
		return r.unchanged()
	}
	return []step{line.inProject(project, c, line.repeat("follow", "timestamps", "tail", "since", "until"), []string{"--no-log-prefix", c.Name})}
}

// oneByOne routes each target of a command by itself. Neighbours with one destination share a step, so that Colloid can
// start a service together with its dependency.
func (r *router) oneByOne(command string, arguments []string) (steps []step) {
	line, answer := r.parse(command, arguments)
	if answer != nil {
		return answer
	}

	kind := line.value("type")
	if r.arguments[len(r.global)] == "container" {
		kind = "container"
	}

	projectOf := func(name string) *movedlist.Project {
		project, _ := r.list.Container(name)
		if kind != "" && kind != "container" {
			project = nil
		}

		mayBeVolume := command == "inspect" && (kind == "" || kind == "volume")
		if project == nil && mayBeVolume && r.live.WithDockerVolume(name) == nil {
			return r.list.WithVolume(name)
		}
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
			head := r.arguments[:len(r.arguments)-len(arguments)]
			steps = append(steps, toDocker{arguments: slices.Concat(head, line.repeat(), rest[:count])})
		} else {
			for _, s := range r.onContainers(line, project, rest[:count]) {
				steps = append(steps, sparing(s, command, line.value("signal"), project.Name))
			}
		}
		rest = rest[count:]
	}
	return steps
}

// onContainers returns the steps for those targets of oneByOne that belong to one project.
func (r *router) onContainers(line commandLine, project *movedlist.Project, names []string) (steps []step) {
	if slices.Contains([]string{"start", "stop", "restart", "kill"}, line.command) {
		_, first := r.list.Container(names[0])
		run := line.inProject(project, first, line.repeat("signal"), names)
		if change, isAllowed := run.(toColloid); isAllowed {
			change.echo = names
			run = change
		}
		return []step{run}
	}

	for _, name := range names {
		_, c := r.list.Container(name)
		switch {
		case c == nil || line.value("type") == "volume":
			steps = append(steps, r.refuseVolume(project, name))
		case line.command == "inspect" && line.value("format") != "" && line.refusedFlag() == "":
			steps = append(steps, inspection{project, c, line.value("format")})
		default:
			steps = append(steps, refuseContainer(line.command, project, c))
		}
	}
	return steps
}

func refuse(format string, arguments ...any) []step {
	return []step{refusal{exit.Errorf(exit.Usage, format, arguments...)}}
}
