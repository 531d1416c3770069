package units

import (
	"cmp"
	"io"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"colloid.net/cli/filetree"
)

// Call is a command line of Docker Compose in a unit, or of Docker or Compose in a cron job.
type Call struct {
	Setting   string // such as ExecStart
	Script    string // the file that has the line, or "" for the unit itself
	Line      int    // in that file, from 1
	IsWrapped bool   // a shell or another program runs it
	// Login is the program, such as sudo, that runs it without the variable by which the link knows a unit's call, or "".
	Login string
	// MayFail is set if systemd ignores the exit status.
	MayFail bool

	Words     []string // beginning with docker or docker-compose, as the unit names it
	Command   string   // such as up; "" unless it is a call of Compose
	Arguments []string // the words after the command

	project   string // "" unless a flag or a variable names it
	directory string // the project's
}

// parseCall reads a command line of docker or docker-compose.
func (s *shell) parseCall(words []string) (c Call, isCompose bool) {
	rest := words[1:]
	if filepath.Base(words[0]) == "docker" {
		rest = parseFlags(rest).Args()
		if len(rest) == 0 || rest[0] != "compose" {
			return c, false
		}
		rest = rest[1:]
	}

	flags := parseFlags(rest)
	if flags.NArg() == 0 {
		return c, false
	}

	project, _ := flags.GetString("project-name")
	directory, _ := flags.GetString("project-directory")
	files, _ := flags.GetStringArray("file")
	files = append(files, filepath.SplitList(s.variables["COMPOSE_FILE"])...)
	if directory == "" && len(files) > 0 {
		directory = filepath.Dir(s.resolve(files[0]))
	}

	return Call{
		Setting: s.setting, MayFail: s.mayFail, Script: s.script, Line: s.line, Words: words, Command: flags.Arg(0), Arguments: flags.Args()[1:],
		project: cmp.Or(project, s.variables["COMPOSE_PROJECT_NAME"]), directory: s.resolve(directory),
	}, true
}

// parseFlags reads the flags of Docker or Compose that come before a command. An unknown one is taken to have a value.
func parseFlags(words []string) *pflag.FlagSet {
	set := pflag.NewFlagSet("compose", pflag.ContinueOnError)
	set.SetInterspersed(false)
	set.SetOutput(io.Discard)
	set.ParseErrorsAllowlist.UnknownFlags = true

	set.StringArrayP("file", "f", nil, "")
	set.StringP("project-name", "p", "", "")
	set.String("project-directory", "", "")
	set.BoolP("debug", "D", false, "")
	for _, name := range []string{"all-resources", "compatibility", "dry-run", "no-ansi", "verbose"} {
		set.Bool(name, false, "")
	}

	_ = set.Parse(words) // it then has no command
	return set
}

// Selects reports whether the call is for the project with a name and a directory.
func (c Call) Selects(project, directory string) bool {
	if c.project != "" {
		return c.project == project
	}
	return filetree.IsSame(c.directory, directory)
}

// EndsContainers reports whether the command stops or removes the project.
func (c Call) EndsContainers() bool { return EndsContainers(c.Command) }

// EndsContainers reports whether a command of Docker or Compose stops or removes containers.
func EndsContainers(command string) bool {
	return slices.Contains([]string{"down", "stop", "kill", "rm", "pause"}, command)
}

// staysAttached reports whether the call lasts for as long as the containers run.
func (c Call) staysAttached() bool {
	switch c.Command {
	case "up":
		return !c.hasSwitch('d', "detach", "wait", "no-start")
	case "logs":
		return c.hasSwitch('f', "follow")
	}
	return c.Command == "wait"
}

// hasSwitch reports whether one of some flags without a value follows the command.
func (c Call) hasSwitch(shorthand rune, names ...string) bool {
	return slices.ContainsFunc(c.Arguments, func(word string) bool {
		if name, isLong := strings.CutPrefix(word, "--"); isLong {
			return slices.Contains(names, strings.TrimSuffix(name, "=true"))
		}
		return strings.HasPrefix(word, "-") && strings.ContainsRune(word, shorthand)
	})
}

// attachedFlags are the flags of `up` that exclude --detach. The value says whether another word may belong to the flag.
var attachedFlags = map[string]bool{
	"--abort-on-container-exit": false, "--abort-on-container-failure": false, "--attach-dependencies": false, "--menu": false,
	"--attach": true, "--no-attach": true, "--exit-code-from": true,
}

// Detached returns the words of a call of `up` that returns once the containers run.
func (c Call) Detached() []string {
	words := append(slices.Clone(c.Words[:len(c.Words)-len(c.Arguments)]), "-d")
	for i := 0; i < len(c.Arguments); i++ {
		name, _, hasValue := strings.Cut(c.Arguments[i], "=")
		takesValue, isExcluded := attachedFlags[name]
		if !isExcluded {
			words = append(words, c.Arguments[i])
		} else if takesValue && !hasValue {
			i++
		}
	}
	return words
}
