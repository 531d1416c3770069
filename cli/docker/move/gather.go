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
)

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
			cause := cmp.Or(err, errors.New(accept.Choice{Kind: accept.Stop, Object: n.name}.Flag()+" would leave it behind"))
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
	case set.app.Accepted.Names(accept.Stop, n.name):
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
