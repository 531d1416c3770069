package units

import (
	"cmp"
	"context"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/mattn/go-shellwords"

	"colloid.net/cli/asroot"
)

// Unit is a service of systemd that runs Docker Compose.
type Unit struct {
	Name      string
	Account   string // whose `systemctl --user` has it, or "" for a unit of the system
	Directory string // its working directory
	Calls     []Call

	IsOneShot  bool
	HasProcess bool // it is starting, or its main process runs
	IsActive   bool
	IsWanted   bool // another unit starts it, as at a boot
	IsTimed    bool // a timer or a path starts it
	// StartLines is the number of its ExecStart lines.
	StartLines int
}

// execSettings are the settings of a service that run a command.
var execSettings = []string{"ExecStartPre", "ExecStart", "ExecStartPost", "ExecReload", "ExecStop", "ExecStopPost"}

// Find returns the units of the system and of its accounts that run Docker Compose. systemd has resolved their templates and drop-ins.
// It has not loaded a unit that is neither running nor enabled. unseen gets the error for each account that cannot be asked.
func Find(ctx context.Context, root *asroot.Runner, unseen func(error)) ([]Unit, error) {
	if !hasSystemd() {
		return nil, nil
	}

	text, err := root.Output(ctx, append([]string{"systemctl"}, showServices()...)...)
	if err != nil {
		return nil, err
	}
	return append(Parse(string(text)), ofAccounts(ctx, root, string(text), unseen)...), ctx.Err()
}

// showServices returns the arguments with which systemctl prints the input of Parse.
func showServices() []string {
	properties := append([]string{"Id", "Type", "ActiveState", "SubState", "WantedBy", "RequiredBy", "TriggeredBy", "WorkingDirectory",
		"Environment", "EnvironmentFiles"}, execSettings...)
	return []string{"show", "--all", "--property=" + strings.Join(properties, ","), "*.service"}
}

// Parse returns the units that run Docker Compose, among those in the output of `systemctl show`. It reads the files that they name.
func Parse(text string) (all []Unit) {
	for block := range strings.SplitSeq(text, "\n\n") {
		if u := propertiesIn(block).unit(); len(u.Calls) > 0 {
			all = append(all, u)
		}
	}

	slices.SortFunc(all, func(a, b Unit) int { return strings.Compare(a.Name, b.Name) })
	return all
}

// properties has the values of one unit's properties, some of which are repeated.
type properties map[string][]string

func propertiesIn(block string) properties {
	p := properties{}
	for line := range strings.Lines(block) {
		name, value, _ := strings.Cut(strings.TrimSuffix(line, "\n"), "=")
		p[name] = append(p[name], value)
	}
	return p
}

func (p properties) get(name string) string { return strings.Join(p[name], "") }

// commandLine matches the words of a command, which systemctl prints without their quotes.
var commandLine = regexp.MustCompile(` ; argv\[\]=(.*?)( ; ignore_errors=|$)`)

func (p properties) unit() Unit {
	u := Unit{
		Name:       p.get("Id"),
		Directory:  cmp.Or(strings.TrimPrefix(p.get("WorkingDirectory"), "!"), "/"), // the mark of one that may be missing
		IsOneShot:  p.get("Type") == "oneshot",
		HasProcess: p.get("SubState") == "running" || p.get("ActiveState") == "activating",
		IsActive:   p.get("ActiveState") == "active",
		IsWanted:   p.get("WantedBy")+p.get("RequiredBy") != "",
		IsTimed:    p.get("TriggeredBy") != "",
		StartLines: len(p["ExecStart"]),
	}

	variables := p.variables()
	for _, setting := range execSettings {
		for _, value := range p[setting] {
			if match := commandLine.FindStringSubmatch(value); match != nil {
				s := shell{setting: setting, directory: u.Directory, variables: maps.Clone(variables)}
				s.mayFail = strings.Contains(value, " ; ignore_errors=yes ; ")
				u.Calls = append(u.Calls, s.calls(match[1], 1)...)
			}
		}
	}
	return u
}

// variables returns the unit's environment, without the files that the operator cannot read.
func (p properties) variables() map[string]string {
	variables := map[string]string{}
	assignments, _ := shellwords.Parse(p.get("Environment")) // systemctl quotes them as a shell would
	for _, assignment := range assignments {
		name, value, _ := strings.Cut(assignment, "=")
		variables[name] = value
	}

	s := shell{variables: variables, depth: scriptDepthMax}
	for _, file := range p["EnvironmentFiles"] {
		path, _, _ := strings.Cut(file, " (ignore_errors=")
		s.calls(readText(path), 1) // such a file is a script of assignments
	}
	return variables
}

// In returns the unit with only its calls for one project.
func (u Unit) In(project, directory string) Unit {
	u.Calls = slices.DeleteFunc(slices.Clone(u.Calls), func(c Call) bool { return !c.Selects(project, directory) })
	return u
}

// IsInUse reports whether the unit runs, or will without an operator.
func (u Unit) IsInUse() bool {
	runs := u.IsActive || u.HasProcess
	return runs || u.IsWanted || u.IsTimed
}

// Foreground returns the call that makes the unit end when the containers stop, or nil. The unit would then take the project down,
// or start it again.
func (u Unit) Foreground() *Call {
	// A timer's `up` is that of a job, which ends by itself.
	if u.IsTimed || !slices.ContainsFunc(u.Calls, func(c Call) bool { return c.Command == "up" }) {
		return nil
	}

	for i, c := range u.Calls {
		// A script may have the call in a branch that the unit does not take.
		willRun := u.HasProcess || (u.IsWanted && c.Script == "")
		if c.Setting == "ExecStart" && c.staysAttached() && willRun {
			return &u.Calls[i]
		}
	}
	return nil
}

// AwaitsRestart reports whether the unit still runs the main process of an earlier definition. A oneshot unit has none.
func (u Unit) AwaitsRestart() bool { return u.IsOneShot && u.IsActive && u.HasProcess }
