package link

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"

	"colloid.net/cli/docker/commands"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/exit"
	"colloid.net/internal/cmdline"
)

// listing answers `docker ps` with the containers of both Docker and Colloid.
type listing struct {
	list    movedlist.List
	docker  []string // the command line for Docker, without a format
	format  psFormat
	all     bool
	filters psFilters
}

// incomplete runs a command of Docker that lists containers, and then fails. A script must not take that list for the whole.
type incomplete struct {
	arguments []string
	cause     error
}

func (r *router) ps(arguments []string) []step {
	line, answer := r.parse("ps", arguments)
	if answer != nil || line.NArg() > 0 {
		return r.unchanged()
	}

	l := listing{list: r.list, all: line.IsSet("all"), filters: filtersOf(line.Values("filter"))}
	l.docker = slices.Concat(r.global, []string{"ps"}, line.Repeat("all", "no-trunc", "filter"))
	if len(l.names()) == 0 {
		r.completeList()
	}
	if len(l.names()) == 0 {
		return r.unchanged()
	}

	format := line.Value("format")
	if line.IsSet("quiet") {
		format = "{{.ID}}"
	}

	var err error
	l.format, err = newFormat(format)
	if flag := line.FlagWith(commands.Refused); flag != nil {
		err = fmt.Errorf("Colloid cannot answer --%s", flag.Name)
	}
	if cause := cmp.Or(err, l.filters.check()); cause != nil {
		return []step{incomplete{r.arguments, cause}}
	}
	return []step{l}
}

// passesName reports whether a container's name matches one of the patterns in the filters, as in Docker. Without patterns, all match.
func (l listing) passesName(name string) bool {
	patterns := l.filters["name"]
	return len(patterns) == 0 || slices.ContainsFunc(patterns, func(pattern string) bool {
		expression, err := regexp.Compile(pattern)
		return err == nil && (expression.MatchString(name) || expression.MatchString("/"+name))
	})
}

// names returns the listed names that pass the filters.
func (l listing) names() (names []string) {
	for _, project := range l.list {
		for _, c := range project.Containers {
			if l.passesName(c.Name) {
				names = append(names, c.Name)
			}
		}
	}
	return names
}

func (s incomplete) run(r *runner) error {
	if r.hasDocker() {
		if err := r.runDocker(s.arguments, nil, r.Output); err != nil {
			return err
		}
	}
	return lacking(s.cause)
}

// lacking returns the failure of a list that lacks some of Colloid's containers, or nil for nil.
func lacking(cause error) error {
	return exit.Wrap("the list lacks containers that have moved to Colloid", cause)
}

// run prints what it can get, and fails if Docker or Colloid is missing from that.
func (l listing) run(r *runner) error {
	var dockers []string
	var dockerErr error
	var asking sync.WaitGroup
	asking.Go(func() { dockers, dockerErr = l.dockerLines(r) })

	own, colloidErr := l.colloidLines(r)
	asking.Wait()

	printErr := l.format.Print(r.Output, append(dockers, own...))
	return cmp.Or(lacking(colloidErr), dockerErr, exit.Wrap("standard output", printErr))
}

// These bytes separate the parts of Docker's answer, because a format may print tabs and line breaks.
const (
	unitSeparator   = "\x1f"
	recordSeparator = "\x1e"
)

// dockerLines returns Docker's containers as Docker formats them, without those that only keep the listed names.
func (l listing) dockerLines(r *runner) (lines []string, err error) {
	if !r.hasDocker() {
		return nil, nil
	}

	asked := []string{"{{.ID}}", "{{.Names}}", "{{.State}}", l.format.Text + recordSeparator}
	text, err := r.askDocker(append(l.docker, "--format="+strings.Join(asked, unitSeparator))...)
	for record := range strings.SplitSeq(text, recordSeparator+"\n") {
		if record == "" {
			continue
		}

		parts := strings.SplitN(record, unitSeparator, len(asked))
		if len(parts) != len(asked) {
			return lines, exit.Errorf(exit.Failed, "cannot read Docker's list of containers: %.80q", record)
		}

		id, name, state, line := parts[0], parts[1], parts[2], parts[3]
		if _, listed := l.list.Container(name); listed == nil {
			lines = append(lines, line)
		} else if state == "running" {
			r.warn("Docker runs a container %s too, although that name has moved to Colloid\n  Stop it with `%s`.", name,
				cmdline.Format("docker stop %s", id))
		}
	}
	return lines, err
}

// colloidLines returns the formatted containers of Colloid that pass the filters. After an error, it goes on with the others.
func (l listing) colloidLines(r *runner) (lines []string, failure error) {
	containers, failure := r.allContainers(l.list)
	for _, c := range containers {
		// As in Docker, a filter for a state also finds the containers that do not run.
		isHidden := !l.all && len(l.filters["status"]) == 0 && !c.IsUp()
		if isHidden || !l.passesName(c.Name) {
			continue
		}

		row := psRow{state: c.ContainerState, label: c.label, mounts: c.Mounts}
		passes, err := l.filters.pass(row)
		if err != nil || !passes {
			failure = cmp.Or(failure, err)
			continue
		}

		line, err := l.format.render(row)
		if err != nil {
			failure = cmp.Or(failure, err)
			continue
		}
		lines = append(lines, line)
	}
	return lines, failure
}
