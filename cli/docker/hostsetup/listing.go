package hostsetup

import (
	"context"
	"errors"
	"os/exec"
	"slices"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/docker/engine"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/exit"
	"colloid.net/internal/trust"
)

// IsLinked reports whether docker on this machine runs Colloid, and reaches the cell of this command.
func IsLinked(a *client.App) bool {
	return hasSystemCell(a) && movedlist.PlanLinks(a.Variable).AreInstalled()
}

// ErrKeyless is the cause of an EnsureListed that has listed the project, but has not given root's jobs their rights.
var ErrKeyless = errors.New("root's cron jobs and units cannot manage the project yet")

// EnsureListed makes docker on this host answer for a deployed project, so that Docker cannot start that project a second time.
// It fails as CheckListable does, or with ErrKeyless.
func EnsureListed(ctx context.Context, s *client.Session, project *compose.Project) error {
	entry, err := entryToAdd(ctx, s, project)
	if entry == nil {
		return err
	}

	a := s.App
	if err := Add(ctx, a, *entry); err != nil {
		return err
	}
	a.Talk("docker commands for %s on this host now go to Colloid", entry.Name)

	// The list comes first, so that the project is safe from Docker in any case. `colloid status` goes on naming a key that lacks it.
	registers, err := s.ReadAll()
	if err == nil {
		err = GrantKeys(ctx, a, DeployedIn(a, registers).specs(entry.Name))
	}
	if err == nil {
		return nil
	}

	// Root's jobs use root's own key while it has one. This is how an operator whose keys are elsewhere sets up a host.
	if key, missing := keyOf(ctx, a, "root"); missing == nil && registers != nil && isAdmin(registers.Operators(), key) {
		a.Talk("warning: root's jobs depend on root's own key, because %v", err)
		return nil
	}

	// The cause's exit status may say that nothing has changed.
	const remedy = "\n  Run the commands above, if there are any. Otherwise remove the cause, and run `colloid moved update` here as an admin." +
		"\n  Then repeat your command."
	return &exit.Error{Code: exit.Failed, Lines: []string{err.Error(), ErrKeyless.Error() + remedy}, Cause: ErrKeyless}
}

func isAdmin(roster []trust.Operator, key trust.Key) bool {
	return slices.ContainsFunc(roster, func(o trust.Operator) bool { return o.Key == key && o.Role == trust.RoleAdmin })
}

// CheckListable returns an error unless a project is on this host's list, or may be added to it. It changes nothing.
func CheckListable(ctx context.Context, s *client.Session, project *compose.Project) error {
	_, err := entryToAdd(ctx, s, project)
	return err
}

// entryToAdd returns the entry of a project that has not come from Docker. It is nil if the list has the project, or must not.
func entryToAdd(ctx context.Context, s *client.Session, project *compose.Project) (*movedlist.Project, error) {
	a := s.App
	list, err := movedlist.Read(a.Variable)
	if err != nil {
		return nil, exit.Errorf(exit.Failed, "%w", err)
	}

	host, isSystem, err := s.LocalCell()
	switch {
	case err != nil:
		return nil, err
	case host == "":
		return nil, exit.Errorf(exit.Usage, "this machine is not a host of the cluster\n  Run the command on a host.")
	case isSystem && !IsLinked(a):
		return nil, exit.Errorf(exit.Usage, "docker is not linked to Colloid, so Docker could start %s a second time\n"+
			"  Run `sudo colloid moved link`.", project.Spelling)
	case list.Project(project.Spelling) != nil:
		return nil, nil
	}

	docker := engine.New(engine.Address(a.Variable), a.Variable, a.AsRoot())
	containers, err := docker.Containers(ctx)
	hasNoDocker := errors.Is(err, exec.ErrNotFound) || (err != nil && engine.DataDirectory(a.Variable) == "")
	if err != nil && !hasNoDocker {
		return nil, exit.Errorf(exit.Failed, "cannot ask Docker whether it has the project %s: %w\n  Start Docker.", project.Spelling, err)
	}

	entry := &movedlist.Project{Name: project.Spelling, Directory: project.Model().WorkingDir, Engine: docker.Address, Containers: project.Containers()}
	entry.Files = project.AbsoluteFiles()
	if err := checkNames(entry, list, containers); err != nil {
		return nil, err
	}
	return entry, nil
}

// checkNames refuses an entry that would take commands away from a container of Docker, or from a listed one.
func checkNames(entry *movedlist.Project, list movedlist.List, inDocker []engine.Container) error {
	const rename = "Give the service another container_name, or the project another name."
	own := movedlist.List{*entry}

	for _, c := range inDocker {
		_, namesake := own.Container(c.Name)
		switch {
		case c.Config.Labels[engine.LabelProject] == entry.Name:
			return exit.Errorf(exit.Usage, "Docker has a project %s too\n  Remove its containers with `docker compose down`.", entry.Name)
		case namesake != nil && c.Config.Labels[engine.LabelPlaceholder] != entry.Name:
			return exit.Errorf(exit.Usage, "Docker has a container %s too\n  "+rename, c.Name)
		}
	}

	for _, c := range entry.Containers {
		if other, _ := list.Container(c.Name); other != nil {
			return exit.Errorf(exit.Usage, "the project %s has a container %s too\n  "+rename, other.Name, c.Name)
		}
	}
	return nil
}
