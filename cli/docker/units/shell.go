package units

import (
	"cmp"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"mvdan.cc/sh/v3/syntax"

	"colloid.net/internal/safepath"
)

// shell follows a command far enough to find its calls of Docker. It runs nothing, and takes every branch.
type shell struct {
	setting string
	mayFail bool
	// isCron is set for a cron job. All calls of docker then count, and an unknown variable stays in its word as $NAME.
	isCron bool

	login     string // of the command that has started the script
	script    string
	line      int // of the present command
	depth     int // of scripts
	directory string
	variables map[string]string
	followed  *int // how many scripts have been read for the first command, or nil
	work      *int // see spend
}

const (
	scriptDepthMax = 3
	scriptSizeMax  = 64 << 10
	scriptsMax     = 64
	wordSizeMax    = 4 << 10
	// workMax bounds the text that one unit's command, or one crontab, has read and expanded. Every account can write those.
	workMax = 8 << 20
)

// spend counts some bytes of work, and reports whether the shell may go on.
func (s *shell) spend(bytes int) bool {
	s.work = cmp.Or(s.work, new(0))
	*s.work += bytes
	return *s.work <= workMax
}

// read is readText within workMax.
func (s *shell) read(path string) string {
	if !s.spend(len(path)) {
		return ""
	}

	text := readText(path)
	s.spend(len(text))
	return text
}

// calls returns the calls in some text that begins at a line of the script.
func (s *shell) calls(text string, firstLine int) (all []Call) {
	file, err := syntax.NewParser().Parse(strings.NewReader(text), "")
	if err == nil {
		return s.callsIn(file, firstLine)
	}

	// The text is for another shell, or a file of variables. Most of its lines still make sense by themselves.
	for i, line := range strings.Split(text, "\n") {
		if file, err := syntax.NewParser().Parse(strings.NewReader(line), ""); err == nil {
			all = append(all, s.callsIn(file, firstLine+i)...)
		}
	}
	return all
}

func (s *shell) callsIn(file *syntax.File, firstLine int) (all []Call) {
	isAlone := func(command *syntax.CallExpr) bool {
		return len(file.Stmts) == 1 && file.Stmts[0].Cmd == command && len(file.Stmts[0].Redirs)+len(command.Assigns) == 0
	}

	syntax.Walk(file, func(node syntax.Node) bool {
		switch node := node.(type) {
		case *syntax.DeclClause:
			s.assign(node.Args)
		case *syntax.CallExpr:
			s.assign(node.Assigns)
			s.line = firstLine + int(node.Pos().Line()) - 1
			all = append(all, s.run(s.fields(node.Args), isAlone(node) && s.script == "")...)
		}
		return true
	})
	return all
}

func (s *shell) assign(assignments []*syntax.Assign) {
	for _, a := range assignments {
		if a.Name != nil && a.Value != nil {
			s.variables[a.Name.Value] = s.expand(a.Value.Parts)
		}
	}
}

// fields returns the words of a command. A word that is only a variable is split, as in `$COMPOSE stop`.
func (s *shell) fields(words []*syntax.Word) (all []string) {
	for _, word := range words {
		text := s.expand(word.Parts)
		if _, isVariable := word.Parts[0].(*syntax.ParamExp); isVariable && len(word.Parts) == 1 {
			all = append(all, strings.Fields(text)...)
		} else {
			all = append(all, text)
		}
	}
	return all
}

// computed stands for the output of a command.
const computed = "$()"

func (s *shell) expand(parts []syntax.WordPart) string {
	var text strings.Builder
	for _, part := range parts {
		before := text.Len()
		switch part := part.(type) {
		case *syntax.Lit:
			text.WriteString(strings.ReplaceAll(part.Value, `\`, ""))
		case *syntax.SglQuoted:
			text.WriteString(part.Value)
		case *syntax.DblQuoted:
			text.WriteString(s.expand(part.Parts))
		case *syntax.ParamExp:
			text.WriteString(s.valueOf(part))
		default:
			text.WriteString(computed)
		}

		if !s.spend(text.Len()-before) || text.Len() > wordSizeMax {
			return computed
		}
	}
	return text.String()
}

func (s *shell) valueOf(p *syntax.ParamExp) string {
	if p.Param == nil {
		return computed
	}

	value, isKnown := s.variables[p.Param.Value]
	hasDefault := p.Exp != nil && p.Exp.Word != nil && slices.Contains([]syntax.ParExpOperator{syntax.DefaultUnsetOrNull, syntax.DefaultUnset}, p.Exp.Op)
	switch {
	case hasDefault && value == "":
		return s.expand(p.Exp.Word.Parts)
	case p.Param.Value == "0" && p.Exp != nil: // as in ${0%/*}
		return computed
	case !isKnown && s.isCron:
		return "$" + p.Param.Value
	}
	return value
}

// shells take a command after -c.
var shells = strings.Fields("sh bash dash zsh su flock")

// wrappers are the words after which another command follows.
var wrappers = strings.Fields("sh bash dash zsh env exec sudo nohup")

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

// run returns the calls of one simple command. isBare is set if nothing else is in the unit's line.
func (s *shell) run(all []string, isBare bool) []Call {
	words := all
	for ; len(words) > 0; words, isBare = words[1:], false {
		name, value, isAssignment := strings.Cut(words[0], "=")
		if isAssignment && !strings.Contains(name, " ") {
			s.variables[name] = value
		} else if !strings.HasPrefix(name, "-") && !slices.Contains(wrappers, filepath.Base(name)) {
			break
		}
	}

	at := slices.IndexFunc(words, func(word string) bool {
		return !strings.Contains(word, " ") && (filepath.Base(word) == "docker" || filepath.Base(word) == "docker-compose")
	})
	switch {
	case len(words) == 0 || slices.Contains([]string{"echo", "printf", "logger", "systemctl", "service"}, words[0]):
		return nil
	case words[0] == "cd" || words[0] == "pushd":
		s.directory = s.resolve(words[len(words)-1])
		return nil
	case words[0] == "." || words[0] == "source":
		return s.follow(words[min(1, len(words)-1)], "", s.variables)
	case at < 0:
		return s.runOther(all, words)
	}

	c, isCompose := s.parseCall(words[at:])
	if !isCompose && !s.isCron {
		return nil
	}

	c.Words, c.Script, c.Line = words[at:], s.script, s.line
	c.IsWrapped = !isBare || at > 0
	c.Login = cmp.Or(s.login, loginIn(all[:len(all)-len(c.Words)]))
	return []Call{c}
}

// runOther returns the calls of a command that is not Docker. words are those of all that follow the wrappers.
func (s *shell) runOther(all, words []string) []Call {
	isShell := func(word string) bool { return slices.Contains(shells, filepath.Base(word)) }
	flag := slices.IndexFunc(all, func(word string) bool { return word == "-c" || word == "-lc" || word == "-ec" })
	hasCommand := flag >= 0 && flag < len(all)-1 && strings.Contains(all[flag+1], " ")
	if hasCommand && slices.ContainsFunc(all[:flag], isShell) && s.depth < scriptDepthMax {
		inner := *s
		inner.depth++
		inner.variables = maps.Clone(s.variables)
		return inner.calls(all[flag+1], s.line)
	}

	// A cron job often runs its script through a program such as flock, nice or timeout.
	program := words[0]
	if s.isCron && slices.Contains(runners, filepath.Base(program)) {
		isScript := func(word string) bool { return strings.HasPrefix(s.read(s.locate(word)), "#!") }
		program = words[1+slices.IndexFunc(words[1:], isScript)]
	}
	return s.follow(program, loginIn(all[:len(all)-len(words)]), maps.Clone(s.variables))
}

// runners run a program that is among their arguments.
var runners = strings.Fields("chronic cronic flock ionice nice run-one runuser setsid su systemd-cat time timeout")

// resolve returns an absolute path. Where a script computes a directory, that is nearly always its own.
func (s *shell) resolve(path string) string {
	if rest, isComputed := strings.CutPrefix(path, computed); isComputed && s.script != "" {
		return filepath.Join(filepath.Dir(s.script), rest)
	}
	if rest, isInHome := strings.CutPrefix(path, "~/"); isInHome {
		return filepath.Join(s.variables["HOME"], rest)
	}
	if filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(s.directory, path)
}

// locate is like resolve for a program. It also looks in those directories of PATH that have an administrator's own scripts.
func (s *shell) locate(program string) string {
	if strings.Contains(program, "/") {
		return s.resolve(program)
	}

	for _, directory := range filepath.SplitList(s.variables["PATH"]) {
		path := filepath.Join(directory, program)
		isSystems := slices.Contains([]string{"/bin", "/sbin", "/usr/bin", "/usr/sbin"}, directory)
		if !isSystems && filepath.IsAbs(path) && s.read(path) != "" {
			return path
		}
	}
	return s.resolve(program)
}

// follow returns the calls in a program, if that is a script.
func (s *shell) follow(program, login string, variables map[string]string) []Call {
	s.followed = cmp.Or(s.followed, new(0))
	if s.depth >= scriptDepthMax || *s.followed >= scriptsMax {
		return nil
	}

	path := s.locate(program)
	text := s.read(path)
	if text == "" {
		return nil
	}

	*s.followed++
	inner := shell{setting: s.setting, isCron: s.isCron, script: path, depth: s.depth + 1, directory: s.directory, variables: variables, followed: s.followed}
	inner.login, inner.work = cmp.Or(s.login, login), s.work
	return inner.calls(text, 1)
}

// readText returns the content of a small text file, and "" for anything else.
func readText(path string) string {
	text, err := safepath.ReadRegular(path, scriptSizeMax)
	if err != nil || slices.Contains(text, 0) {
		return ""
	}
	return strings.ReplaceAll(string(text), "\r\n", "\n")
}
