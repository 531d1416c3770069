package move

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"colloid.net/cli/accept"
	"colloid.net/cli/client"
	"colloid.net/cli/docker/engine"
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

// search finds the parties that share networks with a project, directly or through others.
type search struct {
	all   []engine.Container
	found []neighbour
	// wasActive has the IDs of the containers that an interrupted attempt has stopped.
	wasActive map[string]bool
	// isHeld has the names of that attempt's projects, which cannot stay behind.
	isHeld map[string]bool
}

func (s *search) add(n neighbour) {
	if !slices.ContainsFunc(s.found, func(other neighbour) bool { return other.party == n.party }) {
		s.found = append(s.found, n)
	}
}

func (s *search) isActive(c engine.Container) bool { return isActive(c) || s.wasActive[c.ID] }

// activeOf returns a party's containers that run or would restart.
func (s *search) activeOf(p party) []engine.Container {
	return slices.DeleteFunc(slices.Clone(s.all), func(c engine.Container) bool { return partyOf(c) != p || !s.isActive(c) })
}

// followNetworks adds the parties that are connected to one, which has some containers and networks.
func (s *search) followNetworks(name string, containers []engine.Container, networks []string) {
	for _, c := range s.all {
		if tie, disconnect := tieOf(c, name, containers, networks); tie != "" && s.isActive(c) {
			s.add(neighbour{party: partyOf(c), tie: tie, disconnect: disconnect})
		}
	}
}

// tieOf returns how a container is connected to a party, or "", and the arguments with which Docker ends that connection.
func tieOf(c engine.Container, name string, containers []engine.Container, networks []string) (tie string, disconnect []string) {
	for _, other := range containers {
		if target, isShared := strings.CutPrefix(c.HostConfig.NetworkMode, "container:"); isShared && (target == other.ID || target == other.Name) {
			return fmt.Sprintf("the container %s uses the network of %s", c.Name, other.Name), nil
		}
	}

	for _, network := range networks {
		if _, isMember := c.NetworkSettings.Networks[network]; isMember {
			return fmt.Sprintf("the container %s shares the network %s with %s", c.Name, network, name), []string{"network", "disconnect", network, c.Name}
		}
	}
	return "", nil
}

// sharedNetworks returns the networks in which some containers have names, together with some more.
func sharedNetworks(containers []engine.Container, names ...string) []string {
	for _, c := range containers {
		names = slices.AppendSeq(names, maps.Keys(c.NetworkSettings.Networks))
	}

	slices.Sort(names)
	return slices.DeleteFunc(slices.Compact(names), engine.IsPredefined)
}

// followJournal adds the parties of the interrupted attempt that holds a member. Their containers may no longer look active.
func (s *search) followJournal(m *Move) {
	if m.stage != stageHeld || m.journal == nil {
		return
	}

	for _, entry := range m.set.journals.setOf(m.journal) {
		s.isHeld[entry.Project] = true
		s.add(neighbour{party: party{entry.Project, true}, tie: "the unfinished move of " + m.Project.Spelling + " includes " + entry.Project})
		for _, stopped := range slices.Concat(entry.Containers, entry.Neighbours) {
			s.wasActive[stopped.ID] = stopped.Ran || stopped.Restart.Restarts()
		}

		for _, c := range s.all {
			if slices.ContainsFunc(entry.Neighbours, func(stopped stoppedContainer) bool { return stopped.ID == c.ID }) {
				s.add(neighbour{party: partyOf(c), tie: "the unfinished move of " + m.Project.Spelling + " has stopped the container " + c.Name})
			}
		}
	}
}

// gather adds the projects that must move with the first member, and the neighbours that cannot. A neighbour passes the connection on,
// because the projects behind a proxy lose their visitors when the proxy stops.
func (set *Set) gather(ctx context.Context, s *client.Session) error {
	first := set.first()
	inventory := first.survey.docker
	search := &search{all: inventory.Containers, wasActive: map[string]bool{}, isHeld: map[string]bool{}}
	search.add(neighbour{party: party{first.Project.Spelling, true}})
	follow := func(m *Move) {
		search.followJournal(m)
		search.followNetworks(m.Project.Spelling, m.survey.own, m.survey.networks())
	}

	follow(first)
	for i := 1; i < len(search.found); i++ {
		n := search.found[i]
		n.containers = search.activeOf(n.party)
		m, err := set.admit(ctx, s, n, inventory)
		if m != nil {
			set.members = append(set.members, m)
			follow(m)
			continue
		}

		if n.isProject && search.isHeld[n.name] {
			cause := cmp.Or(err, errors.New("--accept "+string(accept.StopOf(n.name))+" would leave it behind"))
			return set.refusal(refusalsOf(n.tie + ", which cannot move now" + detailsOf(cause)))
		}

		n.obstacle = err
		set.neighbours = append(set.neighbours, n)
		search.followNetworks(n.name, n.containers, sharedNetworks(n.containers))
	}

	for _, m := range set.members {
		if err := m.see(ctx, inventory); err != nil {
			return err
		}
	}
	return ctx.Err()
}

// admit returns the move of a neighbour, or the reason why there is none. Both are nil if the operator has chosen to stop the neighbour.
func (set *Set) admit(ctx context.Context, s *client.Session, n neighbour, inventory engine.Inventory) (*Move, error) {
	switch {
	case set.app.Accepted.Has(accept.StopOf(n.name)):
		return nil, nil
	case !n.isProject:
		return nil, errors.New("it belongs to no Compose project")
	}

	// An earlier attempt may have had other files than the labels, or no containers.
	origin := originOf(n.containers)
	entry := set.journals.entry(n.name)
	hasOrigin := entry != nil && entry.Origin != nil
	if hasOrigin && (!entry.Released || len(n.containers) == 0) {
		origin = *entry.Origin
	}

	m, err := set.open(n.name, origin)
	if err != nil {
		return nil, err
	}
	if err := m.see(ctx, inventory); err != nil {
		return nil, err
	}

	state, err := m.findStage(s)
	if err != nil {
		return nil, err
	}
	if m.stage == stageReleased || m.stage == stageFinished {
		return nil, errors.New("it has moved already, so Docker runs it on old data")
	}

	m.declareAnonymousVolumes()
	if obstacles := m.obstacles(state); len(obstacles) > 0 {
		return nil, errors.New(strings.Join(obstacles, "\n"))
	}
	if err := set.checkNamesakes(m); err != nil {
		return nil, err
	}
	return m, nil
}

// checkNamesakes refuses a project whose name, or the name of one of whose services, a member would have in the cluster too.
func (set *Set) checkNamesakes(m *Move) error {
	for _, other := range set.members {
		hasService := slices.ContainsFunc(m.Project.AllServices(), func(service string) bool { return other.Project.Defines(m.Project.WorkloadName(service)) })
		if hasService || other.Project.Name == m.Project.Name {
			return fmt.Errorf("the cluster would give it, or one of its services, the same name as %s or one of its services", other.Project.Spelling)
		}
	}
	return nil
}

// detailsOf returns the lines of an error, indented below another message.
func detailsOf(err error) string {
	var text strings.Builder
	for line := range strings.Lines(strings.TrimSuffix(err.Error(), "\nnothing was written")) {
		text.WriteString("\n    " + strings.TrimSpace(line))
	}
	return text.String()
}

// refuseNeighbours refuses to cut the set off from the parties that stay under Docker.
func (set *Set) refuseNeighbours() (refusals []accept.Refusal) {
	for _, n := range set.neighbours {
		disconnect := ""
		if n.disconnect != nil {
			disconnect = "\n  If the container does not need that network, run `" + set.docker.Advice(n.disconnect...) + "`."
		}

		if at := slices.IndexFunc(n.containers, func(c engine.Container) bool { return c.HostConfig.AutoRemove }); at >= 0 {
			refusals = append(refusals, accept.Refusal{Message: n.tie + ", but a stop would delete the container " + n.containers[at].Name +
				"\n  Wait for that container, or stop it." + disconnect})
		} else if n.obstacle != nil {
			refusals = append(refusals, accept.Refusal{Name: accept.StopOf(n.name), Message: n.tie + ", but " + n.name + " cannot move:" +
				detailsOf(n.obstacle) + disconnect + "\n  Otherwise the move must stop " + n.name + ", which then stays stopped."})
		}
	}
	return refusals
}

// checkUnrouted refuses to stop a proxy if nothing would serve its sites afterwards.
func (m *Move) checkUnrouted(context.Context, *client.Session, *proposal) (refusals []accept.Refusal, _ error) {
	if len(m.set.neighbours) == 0 {
		return nil, nil
	}

	for _, service := range m.Project.Unrouted {
		refusals = append(refusals, accept.Refusal{Message: service + " would have no URL, because the proxy that reads its settings stays under Docker\n" +
			"  Add the lines that the warning about that service prints. If the service needs no URL, remove those settings from the file."})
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
				refusals = append(refusals, accept.Refusal{Message: fmt.Sprintf("%s and %s both use %s\n"+
					"  Make the services that use it a part of one project.", other.Project.Spelling, m.Project.Spelling, shared)})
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
	socket := resolve(strings.TrimPrefix(set.docker.Address, "unix://"))
	hasSocket := func(m engine.Mount) bool { return m.Type == "bind" && workload.IsWithin(socket, resolve(m.Source)) }
	for _, c := range first.others {
		if isActive(c) && !first.isInSet(c) && slices.ContainsFunc(c.Mounts, hasSocket) {
			lines = append(lines, "the container "+c.Name+" has Docker's socket, where it will no longer see "+set.String())
		}
	}
	return lines
}
