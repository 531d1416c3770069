package workloads

import (
	"context"
	"errors"

	"colloid.net/cli/client"
	"colloid.net/cli/docker/hostsetup"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/exit"
)

// listFirstDeploy makes docker answer for a project that root has just deployed for the first time, on a host whose docker is
// linked. Otherwise `docker compose up`, typed from habit, would start the project a second time. It adds a failure to the outcome of
// the deploy.
func listFirstDeploy(ctx context.Context, a *client.App, project *placedProject, outcome error) error {
	if !a.Root || !project.isNewToHost(a) || ctx.Err() != nil || !hostsetup.IsLinked(a) {
		return outcome
	}

	err := a.With(func(s *client.Session) error {
		host, _, err := s.LocalCell()
		if err != nil || host == "" {
			return err
		}

		// A deploy that has failed may or may not have written the workloads.
		registers, err := s.ReadAll()
		if err != nil || len(keysOfProject(registers.Specs(), project.Name)) == 0 {
			return err
		}
		return hostsetup.EnsureListed(ctx, s, project.Project)
	})

	switch {
	case err == nil:
	case !errors.Is(err, hostsetup.ErrKeyless):
		a.Talk("note: docker commands for %s still go to Docker: %v", project.Spelling, err)
	case outcome == nil:
		return exit.WithLine(err, project.Spelling+" is deployed")
	default:
		return exit.WithLine(outcome, err.Error())
	}
	return outcome
}

// isNewToHost reports whether a project is not deployed yet, or has been restored without its entry on the host's list.
func (p *placedProject) isNewToHost(a *client.App) bool {
	for _, spec := range p.stored {
		if spec.RestoreID != 0 {
			list, err := movedlist.Read(a.Variable)
			return err != nil || list.Project(p.Spelling) == nil // the attempt to list it reports the error
		}
	}
	return len(p.stored) == 0
}
