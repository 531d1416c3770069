package workloads

import (
	"context"

	"colloid.net/cli/accept"
	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/deploy"
)

// ChooseDirectories makes the choice of a deploy without --attach, as if this machine were a host.
func ChooseDirectories(ctx context.Context, s *client.Session, project *compose.Project, c *deploy.Change) ([]accept.Refusal, error) {
	d := &directoryChoice{session: s, project: project}
	return d.choose(ctx, d.candidates(c, d.undecided(ctx, c)))
}
