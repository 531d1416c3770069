package provision

import (
	"context"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/security"
)

// HostShells returns the way in which other commands run scripts as root on all hosts.
func HostShells(a *client.App) security.HostShells {
	return func(ctx context.Context) (map[string]security.RootShell, []string, error) {
		target, err := selectedCluster(a)
		if err != nil {
			return nil, nil, err
		}

		machines, unreachable := inspectEach(ctx, a, target.Cells)
		warnOfUnlisted(a, target)

		// The name has no user, because each operator may log in as another one.
		shells := map[string]security.RootShell{}
		for _, m := range machines {
			name := m.destination
			name.User = ""
			shells[name.String()] = func(ctx context.Context, input, script string, arguments ...string) (string, error) {
				return m.run(ctx, strings.NewReader(input), script, arguments...)
			}
		}
		return shells, unreachable, ctx.Err()
	}
}
