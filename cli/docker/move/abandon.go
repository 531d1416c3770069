package move

import (
	"context"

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
workloads and the volumes that the move has created in Colloid. Run the command on the Docker host, as the user
who began the move.

Once Colloid has started the project, Docker's data is out of date, and the command refuses.`,
		Example: "  colloid moved abandon shop",
		Args:    cobra.ExactArgs(1),
		RunE: func(command *cobra.Command, arguments []string) error {
			return a.With(func(s *client.Session) error { return abandon(command.Context(), s, arguments[0]) })
		},
	}
}

func abandon(ctx context.Context, s *client.Session, name string) error {
	a := s.App
	j := loadJournal(a, name)
	if j != nil {
		unlock, err := lock(j.Directory)
		if err != nil {
			return err
		}
		defer unlock()
	}

	state, err := readState(s, compose.NativeName(name))
	if err != nil {
		return err
	}

	// Without a hold, only the journal shows that the volumes have never been used.
	switch isHeld := state.isHeld(); {
	case state.any(func(spec *workload.Spec) bool { return !spec.IsBeingMoved() }), !isHeld && j.isReleased():
		return exit.Errorf(exit.Failed, "Colloid has already started %s, so Docker's data may be out of date\n"+
			"  The guide \"Move a project from Docker\" has the way back.", name)
	case !isHeld && j == nil:
		return exit.Errorf(exit.Failed, "%s has no unfinished move\n  Run the command as the user who began the move.", name)
	case state.any(func(spec *workload.Spec) bool { return spec.WrittenProject() != name }):
		return exit.Errorf(exit.Usage, "the project is not spelled %s\n  Use the name that Docker Compose has for it.", name)
	}

	groups := state.groups()
	if j != nil {
		j.Released = false
		if err := j.save(a); err != nil {
			return err
		}
		for _, group := range j.Groups {
			groups = with(groups, group)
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

	if err := restart(ctx, a, name, j); err != nil {
		return exit.WithLine(exit.Wrap("start Docker's containers", err), "the move is not yet abandoned\n  Repeat the command.")
	}

	for _, group := range groups {
		if plan.FindVolume(state.status, group) == nil {
			continue
		}
		if err := volumes.Remove(ctx, s, group); err != nil {
			return exit.WithLine(err, "Docker has "+name+" again, but Colloid keeps a part of its copy\n  Repeat the command.")
		}
	}
	volumes.AwaitRemoval(ctx, s, groups)

	a.Data("%s is left to Docker", name)
	a.Result.Add(client.KindProject, name, "aborted")
	if j == nil {
		a.Talk("warning: another user or machine began this move, so Docker's containers stay as they are\n" +
			"  If they are stopped, run `docker compose up -d --force-recreate` in the project's directory.")
		return nil
	}

	j.forget(a)
	return nil
}

// restart returns the project to Docker as far as a journal, which may be nil, allows.
func restart(ctx context.Context, a *client.App, name string, j *journal) error {
	if j == nil {
		return hostsetup.Remove(ctx, a, name)
	}

	docker, err := connect(ctx, a)
	if err != nil {
		return err
	}
	return j.returnToDocker(ctx, a, docker)
}
