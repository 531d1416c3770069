package workloads

import (
	"context"

	"colloid.net/cli/client"
	"colloid.net/cli/docker/hostsetup"
)

// listFirstDeploy makes docker answer for a project that root has just deployed for the first time, on a host whose docker is
// linked. Otherwise `docker compose up`, typed from habit, would start the project a second time.
func listFirstDeploy(ctx context.Context, a *client.App, project *placedProject) {
	isFirstByRoot := len(project.stored) == 0 && a.Root
	if !isFirstByRoot || ctx.Err() != nil || !hostsetup.IsLinked(a) {
		return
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
	if err != nil {
		a.Talk("note: docker commands for %s still go to Docker: %v", project.Spelling, err)
	}
}
