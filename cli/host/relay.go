package host

import (
	"cmp"
	"path/filepath"

	"colloid.net/cli/client"
	"colloid.net/cli/client/relay"
	"colloid.net/cli/exit"
	"colloid.net/internal/trust"
	"github.com/spf13/cobra"
)

// RelayCommand returns `colloid relay`, which a remote CLI runs through ssh.
func RelayCommand(a *client.App) *cobra.Command {
	var key trust.Key
	command := &cobra.Command{
		Use:         "relay",
		Hidden:      true,
		Args:        cobra.NoArgs,
		Annotations: client.Properties{Scope: client.ScopeHost}.Annotations(),
		RunE: func(command *cobra.Command, _ []string) error {
			server := &relay.Server{
				Operator:        key,
				FindAPI:         a.FindAPI,
				Runnerd:         a.Runnerd,
				UploadDirectory: cmp.Or(a.Variable("TMPDIR"), relay.DefaultUploadDirectory),
			}
			if home := a.Variable("HOME"); home != "" {
				server.LockDirectory = filepath.Join(home, relay.LockDirectoryName)
			}

			if err := server.Serve(command.Context(), a.Input, a.Out.To); err != nil {
				return exit.Errorf(exit.Failed, "relay: %w", err)
			}

			return nil
		},
	}

	command.Flags().TextVar(&key, "operator", key, "serve only what the roster allows this `KEY`")
	return command
}
