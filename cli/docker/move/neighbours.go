package move

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strings"

	"colloid.net/cli/accept"
	"colloid.net/cli/client"
	"colloid.net/cli/docker/engine"
	"colloid.net/cli/exit"
	"colloid.net/internal/workload"
)

// party is a Compose project under Docker, or a container that belongs to none.
type party struct {
	name      string
	isProject bool
}

// partyOf ignores the project's label alone, which an image that Compose has built passes on to any container.
func partyOf(c engine.Container) party {
	if project := c.Config.Labels[engine.LabelProject]; project != "" && c.Config.Labels[engine.LabelOneOff] != "" {
		return party{project, true}
	}
	return party{name: c.Name}
}

// neighbour is a party that the set would lose if it stayed under Docker.
type neighbour struct {
	party
	tie        string             // how it is connected to the set, as a sentence
	disconnect []string           // the arguments with which Docker ends that connection, if it can
	containers []engine.Container // those that run or would restart
	obstacle   error              // why it cannot move; nil if the operator has chosen to stop it
}

// isActive reports whether a container runs or would restart.
func isActive(c engine.Container) bool {
	return c.State.Running || c.HostConfig.RestartPolicy.Restarts()
}

// detailsOf returns the lines of an error, indented below another message.
func detailsOf(err error) string {
	var text strings.Builder
	for line := range strings.Lines(exit.Reasons(err).Error()) {
		text.WriteString("\n    " + strings.TrimSpace(line))
	}
	return text.String()
}

// refuseNeighbours refuses to cut the set off from the parties that stay under Docker.
func (set *Set) refuseNeighbours() (refusals []accept.Refusal) {
	for _, n := range set.neighbours {
		disconnect := ""
		if n.disconnect != nil {
			disconnect = "If the container does not need that network, run `" + set.docker.Advice(n.disconnect...) + "`.\n"
		}

		if at := slices.IndexFunc(n.containers, func(c engine.Container) bool { return c.HostConfig.AutoRemove }); at >= 0 {
			refusals = append(refusals, accept.Refusal{Cause: n.tie + ", but a stop would delete the container " + n.containers[at].Name,
				Remedy: disconnect + "Wait for that container, or stop it."})
		} else if n.obstacle != nil && set.couldMove(n) {
			refusals = append(refusals, accept.Refusal{Cause: n.tie + ", but " + n.name + " cannot move yet:" + detailsOf(n.obstacle)})
		} else if n.obstacle != nil {
			refusals = append(refusals, accept.Refusal{
				Kind: accept.Stop, Object: n.name,
				Cause:  n.tie + ", but " + n.name + " cannot move:" + detailsOf(n.obstacle),
				Remedy: disconnect + "Otherwise the move must stop " + n.name + ", which then stays stopped.",
			})
		}
	}
	return refusals
}

// couldMove reports whether a neighbour could move too, once the operator has removed its obstacle. The move then does not offer
// to stop that neighbour, which would take it down for good. Stopping a proxy would also take down every site behind it.
func (set *Set) couldMove(n neighbour) bool {
	files := originOf(n.containers).Files
	hasFiles := len(files) > 0 && !slices.ContainsFunc(files, func(path string) bool {
		_, err := os.Stat(path)
		return errors.Is(err, fs.ErrNotExist)
	})
	isTiedToDocker := slices.ContainsFunc(n.containers, set.hasSocket) || errors.Is(n.obstacle, errMovedAlready)
	return n.isProject && hasFiles && !isTiedToDocker
}

// hasSocket reports whether a container mounts Docker's socket.
func (set *Set) hasSocket(c engine.Container) bool {
	socket := resolve(strings.TrimPrefix(set.docker.Address, "unix://"))
	return slices.ContainsFunc(c.Mounts, func(m engine.Mount) bool { return m.Type == "bind" && workload.IsWithin(socket, resolve(m.Source)) })
}

// checkUnrouted refuses to stop a proxy if nothing would serve its sites afterwards.
func (m *Move) checkUnrouted(context.Context, *client.Session, *proposal) (refusals []accept.Refusal, _ error) {
	if len(m.set.neighbours) == 0 {
		return nil, nil
	}

	for _, service := range m.Project.Unrouted {
		refusals = append(refusals, accept.Refusal{Cause: service + " would have no URL, because the proxy that reads its settings stays under Docker",
			Remedy: "Add the lines that the warning about that service prints. If the service needs no URL, remove those settings from the file."})
	}
	return refusals, nil
}

// leftBehind returns the Compose projects that stop with the set, and stay under Docker.
func (set *Set) leftBehind() (names []string) {
	for _, n := range set.neighbours {
		if n.isProject {
			names = append(names, n.name)
		}
	}
	return names
}

// isStopped reports whether a container outside the members stops with the set.
func (s *survey) isStopped(c engine.Container) bool {
	return slices.ContainsFunc(s.neighbours, func(n neighbour) bool { return n.party == partyOf(c) })
}

// isInSet reports whether a container belongs to a member, or stops with the set.
func (s *survey) isInSet(c engine.Container) bool {
	p := partyOf(c)
	return s.isStopped(c) || (p.isProject && slices.Contains(s.members, p.name))
}

// checkNeighbour refuses a container that has joined one of the project's networks since the set was gathered.
func (s *survey) checkNeighbour(c engine.Container) {
	if tie, _ := tieOf(c, s.project.Spelling, s.own, s.networks()); tie != "" && isActive(c) && !s.isInSet(c) {
		s.refuse("%s, and they would lose each other\n  Repeat the command, which then includes that container in its plan.", tie)
	}
}

// networks returns those of Docker's networks in which the project's containers have, or would have, names.
func (s *survey) networks() []string {
	var names []string
	for _, network := range s.project.Model().Networks {
		names = append(names, network.Name)
	}
	return sharedNetworks(s.own, names...)
}

// checkSharing refuses data that two members would each copy. checkUser finds such data only while both have containers.
func (set *Set) checkSharing() (refusals []accept.Refusal) {
	for i, m := range set.members {
		for _, other := range set.members[:i] {
			if shared := sharedSource(m.survey, other.survey); shared != "" {
				refusals = append(refusals, accept.Refusal{Cause: fmt.Sprintf("%s and %s both use %s", other.Project.Spelling, m.Project.Spelling, shared),
					Remedy: "Make the services that use it a part of one project."})
			}
		}
	}
	return refusals
}

func sharedSource(a, b *survey) string {
	for _, name := range slices.Sorted(maps.Keys(a.sources)) {
		own := a.sources[name]
		for otherName, other := range b.sources {
			overlaps := workload.IsWithin(own.path, other.path) || workload.IsWithin(other.path, own.path)
			if name == otherName || overlaps {
				return own.String()
			}
		}
	}
	return ""
}

// describeNeighbours returns the plan's lines about the containers that stay under Docker.
func (set *Set) describeNeighbours() (lines []string) {
	for _, n := range set.neighbours {
		for _, c := range n.containers {
			lines = append(lines, "the container "+c.Name+", which the move stops, and starts again only if the move fails")
		}
	}

	first := set.first().survey
	for _, c := range first.others {
		if isActive(c) && !first.isInSet(c) && set.hasSocket(c) {
			lines = append(lines, "the container "+c.Name+" has Docker's socket, where it will no longer see "+set.String()+replacementOf(c))
		}
	}
	return lines
}

// replacementOf names the command that takes over the work of a container which has Docker's socket, or returns "".
func replacementOf(c engine.Container) string {
	if !strings.Contains(c.Config.Image, "watchtower") {
		return ""
	}
	return "; `sudo colloid update --nightly PROJECT` replaces Watchtower, and first tries each update on a copy"
}
