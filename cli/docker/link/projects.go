package link

import (
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"colloid.net/cli/docker/commands"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/exit"
)

// projectList answers `docker compose ls` with the projects of both Docker and Colloid. Scripts back up or update each of those.
type projectList struct {
	list       movedlist.List
	line       commands.Line
	docker     []string // the command line for Docker
	hasCompose bool
}

// projectRow is an element of `docker compose ls --format json`.
type projectRow struct{ Name, Status, ConfigFiles string }

func (r *router) listProjects(arguments []string) []step {
	line, err := commands.Find("compose ls").Parse(arguments)
	if err != nil || line.IsSet("help") || line.NArg() > 0 {
		return r.unchanged()
	}

	docker := slices.Concat(r.before(arguments), line.Repeat("all", "filter"), []string{"--format=json"})
	return []step{projectList{r.list, line, docker, r.hasCompose}}
}

func (s projectList) run(r *runner) error {
	rows := []projectRow{}
	if s.hasCompose {
		var text strings.Builder
		if err := r.runDocker(s.docker, nil, &text); err != nil {
			return err
		}
		if err := json.Unmarshal([]byte(text.String()), &rows); err != nil {
			return exit.Errorf(exit.Failed, "read Docker's list of projects: %w", err)
		}
	}

	// Docker's containers of a listed project only keep its names.
	rows = slices.DeleteFunc(rows, func(row projectRow) bool { return s.list.Project(row.Name) != nil })
	containers, failure := r.allContainers(s.list)
	for _, project := range s.list {
		if row := s.rowOf(project, containers); row != nil {
			rows = append(rows, *row)
		}
	}

	slices.SortFunc(rows, func(a, b projectRow) int { return strings.Compare(a.Name, b.Name) })
	l := list{document: rows, head: "NAME\tSTATUS\tCONFIG FILES"}
	for _, row := range rows {
		l.names, l.lines = append(l.names, row.Name), append(l.lines, row.Name+"\t"+row.Status+"\t"+row.ConfigFiles)
	}

	if err := r.printList(s.line.Value("format"), s.line.IsSet("quiet"), l); err != nil {
		return err
	}
	return exit.Wrap("the list lacks projects that have moved to Colloid", failure)
}

// rowOf returns the row of a listed project, or nil if the command leaves it out.
func (s projectList) rowOf(project movedlist.Project, containers []container) *projectRow {
	patterns := filtersOf(s.line.Values("filter"))["name"]
	matches := func(pattern string) bool {
		isMatch, _ := regexp.MatchString(pattern, project.Name)
		return isMatch
	}

	counts, files := map[string]int{}, project.Files
	for _, c := range containers {
		if c.project.Name != project.Name || (!c.IsUp() && !s.line.IsSet("all")) {
			continue
		}

		counts[c.State]++
		if len(files) > 0 {
			continue
		}
		if file, err := c.file(); err == nil {
			files = file.AbsoluteFiles()
		}
	}
	if len(counts) == 0 || (len(patterns) > 0 && !slices.ContainsFunc(patterns, matches)) {
		return nil
	}

	var states []string
	for _, state := range slices.Sorted(maps.Keys(counts)) {
		states = append(states, fmt.Sprintf("%s(%d)", state, counts[state]))
	}
	return &projectRow{project.Name, strings.Join(states, ", "), strings.Join(files, ",")}
}
