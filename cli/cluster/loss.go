package cluster

import (
	"colloid.net/cli/client"
	"colloid.net/ipc/api"
	"github.com/spf13/cobra"
)

// AcceptLossCommand returns `colloid cells accept-loss`.
func AcceptLossCommand(a *client.App) *cobra.Command {
	return &cobra.Command{
		Use:   "accept-loss",
		Short: "Resume a host whose state was lost or corrupted",
		Long: `A host with corrupt or missing state files does not start or stop instances, accept joins or accept configuration
until it has recovered the state from another host. If there is no other host and no backup, this command accepts
the remaining state as complete. Instances whose configuration was lost are then stopped. Run "colloid status"
first to see which files are affected.`,
		Example: "  colloid cells accept-loss",
		Args:    cobra.NoArgs,
		Annotations: client.Properties{
			Scope:     client.ScopeCell,
			Immediate: true,
			Effect:    &client.Object{Kind: client.KindSetting, Name: "lost-state", Result: "accepted"},
		}.Annotations(),
		RunE: func(*cobra.Command, []string) error {
			return a.With(func(s *client.Session) error {
				if err := s.Explain("accept-loss", s.Call(api.CodeAcceptLoss, nil, nil)); err != nil {
					return err
				}
				a.Data("data loss accepted; this cell continues with its remaining state")
				return nil
			})
		},
	}
}
