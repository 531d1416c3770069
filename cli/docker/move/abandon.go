package move

import (
	"context"
	"errors"
	"slices"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/deploy"
	"colloid.net/cli/docker/hostsetup"
	"colloid.net/cli/exit"
	"colloid.net/cli/plan"
	"colloid.net/cli/volumes"
	"colloid.net/internal/workload"
)

// AbandonCommand returns `colloid moved abandon`.
func AbandonCommand(a *client.App) *cobra.Command {
	return &cobra.Command{
		Use:   "abandon PROJECT",
		Short: "Give up an unfinished move, and leave the project to Docker",
		Long: `Starts the Docker containers that the move has stopped, and restores their restart policies. It also deletes the
workloads and the volumes that the move has created in Colloid. Run the command on the Docker host. If several
projects were moving together, the command gives up all of them.

Once Colloid has started one of those projects, Docker's data is out of date, and the command refuses.`,
		Example: "  colloid moved abandon shop",
		Args:    cobra.ExactArgs(1),
		RunE: func(command *cobra.Command, arguments []string) error {
			for {
				err := a.With(func(s *client.Session) error { return abandon(command.Context(), s, arguments[0]) })
				if !errors.Is(err, ErrOvertaken) {
					return err
				}
			}
		},
	}
}

func abandon(ctx context.Context, s *client.Session, name string) error {
	a := s.App
	journals, err := readJournal(a)
	if err != nil {
		return err
	}
	defer journals.unlock()

	var set []*journal
	if j := journals.entry(name); j != nil {
		if err := journals.lock(ctx); err != nil {
			return err
		}
		set = journals.setOf(j)
	}

	state, err := readAbandoned(s, journals, name, set)
	if err != nil {
		return err
	}

	names, groups := state.spellings(), state.groups()
	for _, j := range set {
		j.Released, names = false, with(names, j.Project)
		for _, group := range j.Groups {
			groups = with(groups, group)
		}
	}
	if len(set) > 0 {
		if err := journals.save(); err != nil {
			return err
		}
	}

	// The deletions fail if another command has released a workload meanwhile.
	gone := map[string]*workload.Spec{}
	for key := range state.specs {
		gone[key] = nil
	}
	if err := deploy.WriteRestoreStep(s, state.registers, gone); err != nil {
		return err
	}

	if err := restart(ctx, journals, names, set); err != nil {
		return exit.WithLine(exit.Wrap("start Docker's containers", err), "the move is not yet abandoned\n  Repeat the command.")
	}
	if err := removeGroups(ctx, s, state, groups); err != nil {
		return exit.WithLine(err, "Docker has "+enumerate(names)+" again, but Colloid keeps a part of its copy\n  Repeat the command.")
	}

	for _, name := range names {
		a.Data("%s is left to Docker", name)
		a.Result.Add(client.KindProject, name, "aborted")
	}
	if len(set) == 0 {
		a.Talk("warning: this machine has no journal of the move, so Docker's containers stay as they are\n" +
			"  On the Docker host, repeat the command. If they are still stopped, run `docker compose up -d --force-recreate` in the project's directory.")
		return nil
	}
	return journals.forget(set...)
}

// readAbandoned returns what the cluster has of a project's set, unless that set cannot be abandoned. set has its journals, if any.
func readAbandoned(s *client.Session, journals *hostJournal, name string, set []*journal) (projectState, error) {
	own, err := readState(s, []string{compose.NativeName(name)})
	if err != nil {
		return own, err
	}

	state, err := own.of(journals.projectsOf(name, own)...)
	if err != nil {
		return state, err
	}

	// Without a hold, only the journal shows that a project's volumes have never been used.
	mayHaveRun := func(j *journal) bool { return j.Released && !slices.Contains(state.spellings(), j.Project) }
	switch {
	case state.any(func(spec *workload.Spec) bool { return !spec.IsBeingMoved() }), slices.ContainsFunc(set, mayHaveRun):
		return state, exit.Errorf(exit.Failed, "Colloid has already started %s, or a project that moves with it, so Docker's data may be out of date\n"+
			"  To finish a move, repeat its command. The guide \"Move a project from Docker\" has the way back.", name)
	case !own.isHeld() && len(set) == 0:
		return state, exit.Errorf(exit.Failed, "%s has no unfinished move\n  Run the command on the Docker host.", name)
	case own.any(func(spec *workload.Spec) bool { return spec.WrittenProject() != name }):
		return state, exit.Errorf(exit.Usage, "the project is not spelled %s\n  Use the name that Docker Compose has for it.", name)
	}
	return state, nil
}

// spellings returns the names of the projects that have workloads, as Compose writes them.
func (p projectState) spellings() (names []string) {
	for _, spec := range p.specs {
		names = with(names, spec.WrittenProject())
	}

	slices.Sort(names)
	return names
}

// restart returns some projects to Docker as far as their journals, which may be missing, allow.
func restart(ctx context.Context, journals *hostJournal, names []string, set []*journal) error {
	if len(set) == 0 {
		var failures []error
		for _, name := range names {
			failures = append(failures, hostsetup.Remove(ctx, journals.app, name))
		}
		return errors.Join(failures...)
	}

	docker, err := connect(ctx, journals.app)
	if err != nil {
		return err
	}
	return journals.returnToDocker(ctx, docker, set)
}

func removeGroups(ctx context.Context, s *client.Session, state projectState, groups []string) error {
	for _, group := range groups {
		if plan.FindVolume(state.status, group) == nil {
			continue
		}
		if err := volumes.Remove(ctx, s, group); err != nil {
			return err
		}
	}

	volumes.AwaitRemoval(ctx, s, groups)
	return nil
}
