package cluster

import (
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/output"
	"colloid.net/cli/volumes"
	"colloid.net/ipc/api"
)

// WaiveCommand returns `colloid cluster waive`.
func WaiveCommand(a *client.App) *cobra.Command {
	return &cobra.Command{
		Use:   "waive backups|notifications",
		Short: "Stop warning that backups or notifications are not configured",
		Long: `If a cluster has had backups or notifications, Colloid raises an alarm when no host is configured for them any more.
If you removed them from host policy on purpose, this command clears that alarm. Configuring them again turns the
check back on.`,
		Example:   "  colloid cluster waive backups",
		Args:      cobra.ExactArgs(1),
		ValidArgs: []string{api.ProtectionBackups, api.ProtectionNotifications},
		Annotations: client.Properties{
			Effect: &client.Object{Kind: client.KindSetting, Result: "waived"},
		}.Annotations(),
		RunE: func(_ *cobra.Command, arguments []string) error {
			return a.With(func(s *client.Session) error {
				if err := s.Call(api.CodeWaive, []byte(arguments[0]), nil); err != nil {
					return s.Explain("waive", err)
				}

				a.Data("%s are no longer expected", arguments[0])
				return nil
			})
		},
	}
}

// adviseOnNotifications suggests a webhook if the cluster has a service, and has never had a webhook. If the cluster has lost its
// webhook, an alarm says so instead.
func adviseOnNotifications(w io.Writer, a *client.App, status *api.Status) {
	isNotifications := func(p api.Protection) bool { return p.Name == api.ProtectionNotifications }
	if len(status.Workloads) == 0 || slices.ContainsFunc(status.Protections, isNotifications) {
		return
	}

	output.PrintWrapped(w, "NEXT  ", "Set up notifications, because nobody would hear of an alarm")
	output.PrintWrapped(w, "      ", a.Advise("Run `colloid cluster policy add notifyd 'webhook ntfy ${WEBHOOK_URL}'`, which asks for the URL."))
	output.PrintWrapped(w, "      ", "In place of ntfy, you can write slack, alertmanager or json.")
	fmt.Fprintln(w)
}

// confirmRemoval asks before a cell is removed that is the last to provide a protection, or has a third replica.
func confirmRemoval(a *client.App, status *api.Status, cell string, yes bool) error {
	losesProtection := client.WarnOfLostProtections(a, status, cell)
	losesReplica := volumes.WarnOfTwoReplicas(a, status, cell)
	mustAsk := losesProtection || (losesReplica && a.IsInteractive())
	if !mustAsk || yes {
		return nil
	}
	return a.Confirm()
}

// confirmLeave is confirmRemoval for the local cell.
func confirmLeave(a *client.App, s *client.Session, yes bool) error {
	status, err := s.Status()
	if err != nil {
		return err
	}

	othersRemain := slices.ContainsFunc(status.Cells, func(c api.CellInfo) bool { return !c.Self && c.State != api.MemberGone })
	if !othersRemain || status.Cell.State == api.PhaseLeaving {
		return nil
	}
	return confirmRemoval(a, status, status.Cell.ID, yes)
}
