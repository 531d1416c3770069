package move

import (
	"context"

	"colloid.net/cli/accept"
	"colloid.net/cli/client"
	"colloid.net/cli/docker/movedlist"
)

// checkSudo refuses a host on which `sudo docker` would miss the link.
func (m *Move) checkSudo(ctx context.Context, _ *client.Session, _ *proposal) ([]accept.Refusal, error) {
	if !m.LinkDocker {
		return nil, nil
	}

	if err := movedlist.PlanLinks(m.app.Variable).CheckSudo(ctx, m.app.AsRoot()); err != nil {
		return refusalsOf(err.Error()), ctx.Err()
	}
	return nil, nil
}
