package link

import (
	"fmt"
	"path"
	"slices"
	"strings"

	"colloid.net/cli/compose"
	"colloid.net/cli/docker/commands"
	"colloid.net/cli/docker/movedlist"
)

func hasMoved(project *movedlist.Project, c *movedlist.Container) string {
	return fmt.Sprintf("container %s of project %s has moved to Colloid", c.Name, project.Name)
}

func workloadOf(project *movedlist.Project, c *movedlist.Container) string {
	return compose.NativeName(compose.NativeName(project.Name) + "-" + c.Service)
}

func refuseContainer(command string, project *movedlist.Project, c *movedlist.Container) step {
	remedy := commands.Find(command).Note
	return refuse("%s, which does not support this use of docker %s\n  %s", hasMoved(project, c), command, fillIn(remedy, project, c))[0]
}

// refuseFlags returns the refusal of a flag in a command for a container, or nil.
func refuseFlags(line commands.Line, project *movedlist.Project, c *movedlist.Container) step {
	f := line.FlagWith(commands.Refused)
	if f == nil {
		return nil
	}
	return refuse("%s, which does not support docker %s --%s\n  %s", hasMoved(project, c), line.Command.Name, f.Name, fillIn(f.Note, project, c))[0]
}

// fillIn returns a note of the table with the names that belong to a container.
func fillIn(note string, project *movedlist.Project, c *movedlist.Container) string {
	return strings.NewReplacer("WORKLOAD", workloadOf(project, c), "SERVICE", c.Service, "DIRECTORY", project.Directory).Replace(note)
}

func (r *router) refuseVolume(project *movedlist.Project, name string) step {
	if r.live.WithDockerVolume(name) != nil {
		return refuseLiveVolume(project, name)
	}
	return refuse("volume %s of project %s has moved to Colloid, and Docker's copy is as old as the move\n"+
		"  To read or replace the current data, use `colloid volumes export` or `colloid volumes import`. `colloid volumes` has the names.\n"+
		"  To reach Docker's old copy, call %s in place of docker.", name, project.Name, r.docker)[0]
}

// refuseMentions refuses a command that names a listed container or volume, and passes any other to Docker.
func (r *router) refuseMentions(command string, m commands.Mentions) []step {
	for _, mention := range m.Containers {
		if project, c := r.container(mention.Name); c != nil {
			return []step{refuseContainer(command, project, c)}
		}
	}

	for _, mention := range m.Volumes {
		if project := r.list.WithVolume(mention.Name); project != nil {
			return []step{r.refuseVolume(project, mention.Name)}
		}
		if refusal := r.refuseAddedVolume(mention.Name); refusal != nil {
			return []step{refusal}
		}
	}
	return []step{toDocker{r.arguments, r.warningOf(m)}}
}

// warningOf returns what a container with some mentions no longer reaches, or "". It may also serve Docker's own projects.
func (r *router) warningOf(m commands.Mentions) string {
	for _, project := range r.list {
		isAllVolumes := func(source commands.Mention) bool {
			return path.IsAbs(source.Name) && path.Base(source.Name) == "volumes"
		}
		isStale := func(name string) bool { return r.live.WithDockerVolume(name) == nil }
		if slices.ContainsFunc(project.Volumes, isStale) && slices.ContainsFunc(m.Volumes, isAllVolumes) {
			return "project " + project.Name + " has moved to Colloid, and Docker's copy of its volumes is as old as the move"
		}

		isProjects := func(network commands.Mention) bool {
			return strings.HasPrefix(network.Name, project.Name+"_") || slices.Contains(project.Networks, network.Name)
		}
		if slices.ContainsFunc(m.Networks, isProjects) {
			return fmt.Sprintf("project %s has moved to Colloid, so its services are not in Docker's network\n"+
				"  To run a command in their network, use `docker compose run SERVICE COMMAND` in %s.", project.Name, project.Directory)
		}
	}
	return ""
}
