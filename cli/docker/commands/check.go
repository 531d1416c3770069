package commands

import (
	"errors"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"colloid.net/cli/docker/movedlist"
)

// Check returns where the link would refuse a command line once some projects have moved: "", a command such as "export", or a
// command with a flag, such as "compose run --volume". The result has none of the line's arguments, which may be secret.
//
// words begins with docker or docker-compose. project is the moved project that a call of Compose selects, or nil. The words may
// come from a script that has not run, so a container whose name is missing or has a $ counts as moved.
func Check(words []string, moved movedlist.List, project *movedlist.Project) (at string) {
	if path.Base(words[0]) == "docker-compose" {
		return checkCompose(words[1:], project)
	}

	global, err := Find("docker").Parse(words[1:])
	isForOtherEngine := global.Changed("host") || global.Changed("context")
	if err != nil || global.NArg() == 0 || isForOtherEngine {
		return ""
	}
	if global.Arg(0) == "compose" {
		return checkCompose(global.Args()[1:], project)
	}

	name, arguments := Canonical(global.Args())
	c := Find(name)
	switch {
	case c == nil || name == "docker" || strings.HasPrefix(name, "compose"):
		return ""
	case name == "run" || name == "create":
		return checkRun(c, arguments, moved)
	case c.Treatment == Obeyed:
		return checkObeyed(c, arguments, moved)
	case checkMentions(c, arguments, moved):
		return name
	}
	return ""
}

func checkCompose(arguments []string, project *movedlist.Project) string {
	global, err := Find("compose").Parse(arguments)
	switch {
	case project == nil || global.IsSet("help") || global.IsSet("version"):
		return ""
	case err != nil:
		return "compose" + unknownFlag(err)
	case global.NArg() == 0 || global.Arg(0) == "help" || isComputed(global.Arg(0)):
		return ""
	}

	c := Find("compose " + global.Arg(0))
	switch {
	case c == nil:
		return "compose"
	case c.Treatment == Passed:
		return ""
	case c.Treatment == Refused:
		return c.Name
	}

	line, err := c.Parse(slices.Concat(global.Repeat("dry-run"), global.Args()[1:]))
	if c.Name == "compose down" && line.IsSet("volumes") && len(project.Volumes) > 0 {
		return c.Name + " --volumes" // until Docker's old copy is deleted
	}
	return checkLine(line, err)
}

func checkObeyed(c *Command, arguments []string, moved movedlist.List) string {
	line, err := c.Parse(arguments)
	targets := line.Args()
	switch {
	case err != nil:
		targets = arguments // any word may be the container
	case c.Name == "exec":
		targets = targets[:min(1, len(targets))]
	case c.Name == "cp":
		targets = slices.DeleteFunc(slices.Clone(targets), func(word string) bool { return !strings.Contains(word, ":") })
	}

	isMoved := func(word string) bool {
		name, _, _ := strings.Cut(word, ":")
		return mayBeMoved(moved, name)
	}
	isOtherKind := line.Value("type") != "" && line.Value("type") != "container"
	if isOtherKind || (len(targets) > 0 && !slices.ContainsFunc(targets, isMoved)) {
		return ""
	}
	return checkLine(line, err)
}

// fields has the fields that the --format of each command may use.
var fields = map[string]string{"inspect": InspectFields, "ps": PsFields, "compose ps": ComposePsFields}

var (
	templateAction = regexp.MustCompile(`\{\{.*?\}\}`)
	templateField  = regexp.MustCompile(`\.([A-Z]\w*)`)
)

// checkLine checks a command that concerns a moved container or project. err is that of its parser.
func checkLine(line Line, err error) string {
	name := line.Command.Name
	if line.IsSet("help") {
		return ""
	}
	if err != nil {
		return name + unknownFlag(err)
	}
	if f := line.FlagWith(Refused); f != nil {
		return name + " --" + f.Name
	}

	format := line.Value("format")
	for _, match := range templateField.FindAllStringSubmatch(strings.Join(templateAction.FindAllString(format, -1), ""), -1) {
		if known := fields[name]; known != "" && !slices.Contains(strings.Fields(known), match[1]) {
			return name + " --format"
		}
	}

	isUnknown := func(filter string) bool {
		key, _, _ := strings.Cut(filter, "=")
		return !isComputed(key) && !slices.Contains(strings.Fields(PsFilters), strings.ToLower(key))
	}
	switch {
	case name == "ps" && (format == "json" || strings.Contains(format, "json .}}")):
		return "ps --format"
	case name == "ps" && slices.ContainsFunc(line.Values("filter"), isUnknown):
		return "ps --filter"
	case (name == "cp" || name == "compose cp") && line.Arg(0) == "-":
		return name + " -"
	}
	return ""
}

// unknownFlag returns a space and the flag at which a parser has failed, or "".
func unknownFlag(err error) string {
	unknown, isUnknown := errors.AsType[*pflag.NotExistError](err)
	switch {
	case !isUnknown:
		return ""
	case unknown.GetSpecifiedShortnames() != "":
		return " -" + unknown.GetSpecifiedName()
	}
	return " --" + unknown.GetSpecifiedName()
}

// checkRun implements Check for `docker run` and `docker create`. It assumes that every moved volume is live, because the move has
// a refusal of its own for each volume that cannot be.
func checkRun(c *Command, arguments []string, moved movedlist.List) string {
	line, _ := c.Parse(arguments) // after an error, Docker fails too
	m := line.Mentions()

	for _, container := range m.Containers {
		_, listed := moved.Container(container.Name)
		if listed != nil && (container.Flag != "volumes-from" || !line.IsInForeground()) {
			return c.Name + " --" + container.Flag
		}
	}
	for _, volume := range m.Volumes {
		if moved.WithVolume(volume.Name) != nil && !line.IsInForeground() {
			return c.Name + " --" + volume.Flag
		}
	}

	// The link lets this pass with a warning, but the container reaches no service.
	for _, network := range m.Networks {
		if moved.Excluding("", network.Name) != nil {
			return c.Name + " --" + network.Flag
		}
	}
	return ""
}

// checkMentions reports whether a command is refused for a container or a volume that it names.
func checkMentions(c *Command, arguments []string, moved movedlist.List) bool {
	m := c.MentionsIn(arguments)
	lacksContainer := len(m.Containers) == 0 && !slices.Contains([]string{"events", "stats", "volume rm"}, c.Name)

	hasContainer := slices.ContainsFunc(m.Containers, func(c Mention) bool { return mayBeMoved(moved, c.Name) })
	hasVolume := slices.ContainsFunc(m.Volumes, func(v Mention) bool { return moved.WithVolume(v.Name) != nil })

	concernsMoved := lacksContainer || hasContainer || hasVolume
	return c.Treatment == Refused && concernsMoved
}

func mayBeMoved(moved movedlist.List, name string) bool {
	_, listed := moved.Container(name)
	return listed != nil || isComputed(name)
}

// isComputed reports whether a shell decides a word only when the script runs.
func isComputed(word string) bool { return word == "" || strings.ContainsAny(word, "$`") }
