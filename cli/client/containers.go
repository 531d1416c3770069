package client

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"colloid.net/cli/compose"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/exit"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
)

// Dialect says which program's command the operator has typed.
type Dialect int

const (
	// DialectColloid is that of the command colloid.
	DialectColloid Dialect = iota
	// DialectCompose is that of `docker compose` for a moved project. Its output calls containers by Docker's names.
	DialectCompose
	// DialectDocker is that of Docker's other commands. Their arguments name only the containers of moved projects.
	DialectDocker
)

// HostContext returns the value of --context that selects this host's cluster, or "" if that cluster is selected already.
func (a *App) HostContext() string {
	isHere := func(c *Context) bool { return slices.ContainsFunc(c.Cells, c.IsLocal) }
	if target, err := a.Target(); err == nil && (target == nil || isHere(target)) {
		return ""
	}

	// Unlike the socket, a context also serves a user who has not logged in again since `colloid init`.
	if contexts, err := a.Contexts(); err == nil {
		for _, name := range slices.Sorted(maps.Keys(contexts.All)) {
			if isHere(contexts.All[name]) {
				return name
			}
		}
	}
	return LocalContext
}

// Container is the replica for which Docker has a name.
type Container struct {
	Name     string
	Key      string // of the workload
	Index    int    // of the replica
	Replicas int    // of the workload, also while that is stopped
}

// Reference returns the argument that selects the container.
func (c *Container) Reference() string {
	if c.Replicas <= 1 && c.Index == 0 { // unlike a replica, a workload also exists while it is stopped
		return c.Key
	}
	return fmt.Sprintf("%s/%d", c.Key, c.Index)
}

// Precedence says whether a project or a container is meant if both have a name.
type Precedence bool

// A command that acts inside one container cannot mean a project.
const (
	ProjectFirst   Precedence = true
	ContainerFirst Precedence = false
)

// FindContainer returns the container with a name in the selected Compose file, or else in this host's list of moved projects. It
// returns nil if there is none, or if a service or a workload has the name.
func (s *Session) FindContainer(name string, precedence Precedence) (*Container, error) {
	project, named := s.App.containerNamed(name)
	if named == nil || (s.App.Dialect != DialectDocker && s.isTaken(name, precedence)) {
		return nil, nil
	}

	keys, err := s.keys(compose.NativeName(project.Name+"-"+named.Service), &project)
	if err != nil {
		return nil, exit.Wrap("container "+named.Name, err)
	}
	stored, err := s.Get(keys[0])
	if err != nil {
		return nil, err
	}

	c := &Container{Name: named.Name, Key: keys[0], Index: named.Number - 1}
	for _, spec := range SpecsIn(stored) {
		c.Replicas = max(c.Replicas, int(spec.Replicas), int(spec.StoppedReplicas))
	}
	if c.Index >= max(1, c.Replicas) {
		return nil, exit.Errorf(exit.Failed, "container %s does not exist, because %s has been scaled down\n  See `%s`.",
			c.Name, NameOf(c.Key), cmdline.Format("colloid ps %s", NameOf(c.Key)))
	}
	return c, nil
}

// Unalias returns the [Container.Reference] for a container's name, and any other argument unchanged.
func (s *Session) Unalias(name string, precedence Precedence) (string, error) {
	c, err := s.FindContainer(name, precedence)
	if c == nil {
		return name, err
	}
	return c.Reference(), nil
}

// Unalias is like [Session.Unalias], and connects only if a container has the name.
func (a *App) Unalias(name string, precedence Precedence) (reference string, err error) {
	if _, named := a.containerNamed(name); named == nil {
		return name, nil
	}

	err = a.With(func(s *Session) error {
		reference, err = s.Unalias(name, precedence)
		return err
	})
	return reference, err
}

// MovedList returns this host's list of moved projects; see Environment.Listed. It is empty after an error, which `colloid moved` shows.
func (a *App) MovedList(specs map[string]*workload.Spec) movedlist.List {
	if a.Listed != nil {
		return a.Listed(specs)
	}

	list, _ := movedlist.Read(a.Variable)
	return list
}

// containerNamed returns the container with a name and its project, or nil.
func (a *App) containerNamed(name string) (LocalProject, *movedlist.Container) {
	if a.Variable(cmdline.EnvironmentNoProject) != "" {
		return LocalProject{}, nil
	}

	selected, _ := a.LocalProject() // looking up the name as a service reports the error
	if selected.File != nil && a.Dialect != DialectDocker {
		inFile := movedlist.List{{Containers: selected.File.Containers()}}
		if _, c := inFile.Container(name); c != nil {
			return selected, c
		}
	}

	project, c := a.MovedList(nil).Container(name)
	if c == nil || a.HostContext() != "" {
		return LocalProject{}, nil
	}
	if isOutside := a.Project.NamesProject() && cmp.Or(selected.Spelling, project.Name) != project.Name; isOutside {
		return LocalProject{}, nil
	}
	return ProjectNamed(project.Name), c
}

// isTaken reports whether a name has a meaning that wins over a container's.
func (s *Session) isTaken(name string, precedence Precedence) bool {
	if project, _ := s.App.LocalProject(); project.File != nil && slices.Contains(project.File.AllServices(), name) {
		return true
	}

	keys, err := s.Keys(name)
	if err != nil || !isWorkload(keys[0]) {
		return false
	}

	isWorkloadName := len(keys) == 1 && (keys[0] == name || NameOf(keys[0]) == s.Qualify(name))
	return isWorkloadName || precedence == ProjectFirst
}
