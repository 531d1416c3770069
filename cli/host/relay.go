package host

import (
	"cmp"
	"context"

	"colloid.net/cli/client"
	"colloid.net/cli/client/relay"
	"colloid.net/cli/exit"
	"colloid.net/ipc/api"
	"github.com/spf13/cobra"
)

// RelayCommand returns `colloid relay`, which a remote CLI runs through ssh.
func RelayCommand(a *client.App) *cobra.Command {
	return &cobra.Command{
		Use:    "relay",
		Hidden: true,
		Args:   cobra.NoArgs,
		RunE: func(command *cobra.Command, _ []string) error {
			server := &relay.Server{
				FindAPI: func() (api.Dialer, error) {
					s, err := a.Dial()
					if err != nil {
						return nil, err
					}
					s.Close()
					return s.Dialer, nil
				},
				Runnerd: a.Runnerd,
				Console: func(ctx context.Context, readOnly bool) (string, error) { return startConsole(ctx, a, readOnly) },
				// /tmp is often in memory.
				UploadDirectory: cmp.Or(a.Variable("TMPDIR"), "/var/tmp"),
			}
			if err := server.Serve(command.Context(), a.Input, a.Out.To); err != nil {
				return exit.Errorf(exit.Failed, "relay: %w", err)
			}

			return nil
		},
	}
}
