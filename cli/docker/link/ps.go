package link

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"text/tabwriter"
	"text/template"

	"colloid.net/cli/client"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/exit"
	"colloid.net/cli/workloads"
	"colloid.net/internal/cmdline"
)

// listing answers `docker ps` with the containers of both Docker and Colloid.
type listing struct {
	list   movedlist.List // has only the containers whose names pass the filters
	docker []string       // the command line for Docker, without a format
	column string         // the only field to print, or "" for the table
	all    bool
	states []string // of the filters, or nil for any
}

// The columns of `docker ps`.
var (
	psTitles = []string{"CONTAINER ID", "IMAGE", "COMMAND", "CREATED", "STATUS", "PORTS", "NAMES"}
	psFields = []string{"ID", "Image", "Command", "RunningFor", "Status", "Ports", "Names"}
)

// psFormats has the listing.column of each format that has Colloid's containers.
var psFormats = map[string]string{"": "", "table": "", "{{.ID}}": "ID", "{{.Names}}": "Names"}

func (r *router) ps(arguments []string) []step {
	line, answer := r.parse("ps", arguments)
	if answer != nil || line.NArg() > 0 {
		return r.unchanged()
	}

	l := listing{all: line.isSet("all")}
	l.docker = slices.Concat(r.global, []string{"ps"}, line.repeat("all", "no-trunc", "filter"))

	var patterns []string
	hasOtherFilters := false
	for _, filter := range line.values("filter") {
		switch key, value, _ := strings.Cut(filter, "="); key {
		case "name":
			patterns = append(patterns, value)
		case "status":
			l.states = append(l.states, value)
		default:
			hasOtherFilters = true
		}
	}

	l.list = withNames(r.list, patterns)
	if len(l.list) == 0 {
		return r.unchanged()
	}

	var isKnown bool
	l.column, isKnown = psFormats[strings.ReplaceAll(line.value("format"), " ", "")]
	if line.isSet("quiet") {
		l.column, isKnown = "ID", true
	}
	if !isKnown || hasOtherFilters || line.refusedFlag() != "" {
		return []step{toDocker{r.arguments, "with these flags, the list lacks the containers that have moved to Colloid; see `colloid ps -A`"}}
	}
	return []step{l}
}

// withNames returns the projects with only those containers that match one of some patterns, as in Docker's filter. Without
// patterns, all match.
func withNames(list movedlist.List, patterns []string) (matching movedlist.List) {
	isExcluded := func(c movedlist.Container) bool {
		return len(patterns) > 0 && !slices.ContainsFunc(patterns, func(pattern string) bool {
			expression, err := regexp.Compile(pattern)
			return err == nil && (expression.MatchString(c.Name) || expression.MatchString("/"+c.Name))
		})
	}

	for _, project := range list {
		project.Containers = slices.DeleteFunc(slices.Clone(project.Containers), isExcluded)
		if len(project.Containers) > 0 {
			matching = append(matching, project)
		}
	}
	return matching
}

// run prints what it can get, and fails if Docker or Colloid is missing from that.
func (l listing) run(r *runner) error {
	rows, dockerErr := l.dockerRows(r)

	states, colloidErr := r.containerStates(l.list)
	for _, c := range states {
		isListedByDefault := len(l.states) == 0 && (l.all || c.IsUp())
		if isListedByDefault || slices.Contains(l.states, c.State) {
			rows = append(rows, []string{c.Name, c.Image, "-", "-", c.Status, c.Ports, c.Name})
		}
	}

	if l.column != "" {
		for _, row := range rows {
			fmt.Fprintln(r.Output, row[slices.Index(psFields, l.column)])
		}
	} else {
		table := tabwriter.NewWriter(r.Output, 10, 1, 3, ' ', 0) // as in Docker
		for _, row := range append([][]string{psTitles}, rows...) {
			fmt.Fprintln(table, strings.Join(row, "\t"))
		}
		dockerErr = cmp.Or(dockerErr, exit.Wrap("standard output", table.Flush()))
	}

	return cmp.Or(exit.Wrap("the list lacks the containers that have moved to Colloid", colloidErr), dockerErr)
}

// dockerRows returns Docker's containers, without those that only keep the listed names.
func (l listing) dockerRows(r *runner) (rows [][]string, err error) {
	if !r.hasDocker() {
		return nil, nil
	}

	text, err := r.askDocker(append(l.docker, "--format={{."+strings.Join(psFields, "}}\t{{.")+"}}\t{{.State}}")...)
	for line := range strings.Lines(text) {
		row := strings.Split(strings.TrimSuffix(line, "\n"), "\t")
		if len(row) != len(psFields)+1 {
			return rows, exit.Errorf(exit.Failed, "cannot read Docker's list of containers: %.80q", line)
		}

		id, name, state := row[0], row[len(psFields)-1], row[len(psFields)]
		if _, listed := l.list.Container(name); listed == nil {
			rows = append(rows, row[:len(psFields)])
		} else if state == "running" {
			r.warn("Docker runs a container %s too, although that name has moved to Colloid\n  Stop it with `%s`.", name,
				cmdline.Format("docker stop %s", id))
		}
	}
	return rows, err
}

func (r *runner) containerStates(list movedlist.List) (states []workloads.ContainerState, err error) {
	err = r.with(func(s *client.Session) error {
		states, err = workloads.ContainerStates(s, list)
		return err
	})
	return states, err
}

// inspection answers `docker inspect -f` for one container. A watchdog would restart a container that it cannot inspect.
type inspection struct {
	project   *movedlist.Project
	container *movedlist.Container
	format    string
}

// inspected has the fields that Colloid answers. A template that uses another one fails.
type inspected struct {
	State struct {
		Running bool
		Status  string
		Health  *struct{ Status string }
	}
}

func (i inspection) run(r *runner) error {
	only := *i.project
	only.Containers = []movedlist.Container{*i.container}
	states, err := r.containerStates(movedlist.List{only})
	if err != nil {
		return err
	}
	if len(states) == 0 {
		return exit.Errorf(exit.Failed, "no such container: %s\n  To create it, run `colloid up -d` in %s.", i.container.Name, i.project.Directory)
	}

	text, err := render(i.format, states[0])
	if err != nil {
		return exit.Errorf(exit.Failed, "%s, which cannot answer this format: %v\n  %s",
			hasMoved(i.project, i.container), err, equivalent("inspect", i.project, i.container))
	}

	_, err = fmt.Fprintln(r.Output, text)
	return exit.Wrap("standard output", err)
}

// render applies a format of `docker inspect` to a container.
func render(format string, c workloads.ContainerState) (string, error) {
	var document inspected
	document.State.Running = c.IsUp()
	document.State.Status = c.State
	if c.Health != "" {
		document.State.Health = &struct{ Status string }{c.Health}
	}

	parsed, err := template.New("format").Funcs(template.FuncMap{"json": encodeField}).Parse(format)
	if err != nil {
		return "", err
	}

	var text strings.Builder
	if err := parsed.Execute(&text, document); err != nil {
		return "", err
	}

	// A script would take a part of Docker's document for the whole.
	if format == "json" || strings.Contains(text.String(), "{"+fmt.Sprint(document.State.Running)+" ") {
		return "", errWholeObject
	}
	return text.String(), nil
}

var errWholeObject = errors.New("it prints more than single fields")

func encodeField(value any) (string, error) {
	switch value := value.(type) {
	case bool:
		return fmt.Sprint(value), nil
	case string:
		return fmt.Sprintf("%q", value), nil // a state is a plain word
	}
	return "", errWholeObject
}
