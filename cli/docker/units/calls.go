package units

import (
	"cmp"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/mattn/go-shellwords"
	"github.com/spf13/pflag"

	"colloid.net/cli/filetree"
)

// Call is a command line of Docker Compose in a unit.
type Call struct {
	Setting   string // such as ExecStart
	Script    string // the file that has the line, or "" for the unit itself
	IsWrapped bool   // a shell or another program runs it
	// Login is the program, such as sudo, that runs it without the variable by which the link knows a unit's call, or "".
	Login string
	// MayFail is set if systemd ignores the exit status.
	MayFail bool

	Words     []string // beginning with docker or docker-compose, as the unit names it
	Command   string   // such as up
	Arguments []string // the words after the command

	project   string // "" unless a flag or a variable names it
	directory string // the project's
}

// shell follows a unit's command far enough to find its calls of Docker Compose. It runs nothing, and takes every branch.
type shell struct {
	setting   string
	mayFail   bool
	login     string // of the command that has started the script
	script    string
	depth     int // of scripts
	directory string
	variables map[string]string
	commands  int // those that it has seen
}

const (
	scriptDepthMax = 2
	scriptSizeMax  = 64 << 10
)

func (s *shell) calls(text string) (all []Call) {
	parser := shellwords.Parser{ParseEnv: true, ParseComment: true, Getenv: func(name string) string { return s.variables[name] }}
	for line := range strings.Lines(strings.ReplaceAll(text, "\\\n", "")) {
		for {
			words, err := parser.Parse(line)
			if err != nil {
				break
			}

			// The parser stops at an operator, such as && or a redirection.
			isLast := parser.Position < 0
			all = append(all, s.run(words, isLast)...)
			if isLast {
				break
			}
			line = string([]rune(line)[parser.Position+1:])
		}
	}
	return all
}

// wrappers are the words after which another command follows.
var wrappers = strings.Fields("sh bash dash zsh env exec export sudo nohup if then else do while until")

// logins are the programs that give their command a new environment.
var logins = []string{"sudo", "doas", "su"}

// loginIn returns the first of logins among some words, or "".
func loginIn(words []string) string {
	for _, word := range words {
		if name := filepath.Base(word); slices.Contains(logins, name) {
			return name
		}
	}
	return ""
}

func (s *shell) run(words []string, isLast bool) []Call {
	all := words
	s.commands++
	isBare := s.commands == 1 && isLast && s.script == ""

	for ; len(words) > 0; words, isBare = words[1:], false {
		name, value, isAssignment := strings.Cut(words[0], "=")
		if isAssignment {
			s.variables[name] = value
		} else if !strings.HasPrefix(name, "-") && !slices.Contains(wrappers, filepath.Base(name)) {
			break
		}
	}

	at := slices.IndexFunc(words, func(word string) bool {
		return filepath.Base(word) == "docker" || filepath.Base(word) == "docker-compose"
	})
	switch {
	case len(words) == 0 || words[0] == "echo" || words[0] == "printf":
		return nil
	case words[0] == "cd":
		s.directory = s.resolve(words[len(words)-1])
		return nil
	case at < 0:
		return s.follow(words[0], loginIn(all[:len(all)-len(words)]))
	}

	c, isCompose := s.parseCall(words[at:])
	if !isCompose {
		return nil
	}

	c.IsWrapped = !isBare || at > 0
	c.Login = cmp.Or(s.login, loginIn(all[:len(all)-len(c.Words)]))
	return []Call{c}
}

// resolve returns an absolute path. Where a script computes a directory, that is nearly always its own.
func (s *shell) resolve(path string) string {
	if _, rest, isComputed := strings.Cut(path, "$("); isComputed && s.script != "" {
		return filepath.Join(filepath.Dir(s.script), rest[strings.LastIndexByte(rest, ')')+1:])
	}
	if filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(s.directory, path)
}

// follow returns the calls in a program, if that is a script.
func (s *shell) follow(program, login string) []Call {
	if s.depth >= scriptDepthMax {
		return nil
	}

	path := s.resolve(program)
	text := readText(path)
	if text == "" {
		return nil
	}

	inner := shell{setting: s.setting, script: path, depth: s.depth + 1, directory: s.directory, variables: maps.Clone(s.variables)}
	inner.login = cmp.Or(s.login, login)
	return inner.calls(text)
}

// readText returns the content of a small text file, and "" for anything else.
func readText(path string) string {
	info, err := os.Stat(path)
	isRegular := err == nil && info.Mode().IsRegular()
	if !isRegular || info.Size() == 0 || info.Size() > scriptSizeMax {
		return ""
	}

	text, err := os.ReadFile(path)
	if err != nil || slices.Contains(text, 0) {
		return ""
	}
	return string(text)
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
		Setting: s.setting, MayFail: s.mayFail, Script: s.script, Words: words, Command: flags.Arg(0), Arguments: flags.Args()[1:],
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

// selects reports whether the call is for the project with a name and a directory.
func (c Call) selects(project, directory string) bool {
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
