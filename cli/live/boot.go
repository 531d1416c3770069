package live

import (
	"slices"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/internal/hostaccess"
	"colloid.net/internal/livedir"
	"colloid.net/ipc/api"
)

// bootTimeout ends just before the limit of colloid-cron-wait.service, so that a locked directory does not leave a failed unit.
const bootTimeout = 115 * time.Second

// AwaitBootCommand returns the hidden command that delays cron's start until the live directories of a lone host have their data.
func AwaitBootCommand(a *client.App) *cobra.Command {
	return &cobra.Command{
		Use:         "await-boot",
		Hidden:      true,
		Args:        cobra.NoArgs,
		Annotations: client.Properties{Scope: client.ScopeHost}.Annotations(),
		RunE: func(command *cobra.Command, _ []string) error {
			list, err := Read(a)
			if err != nil {
				return exit.Wrap("read the list of live directories", err)
			}

			// With other hosts, the volumes have failed over during the boot, and will not return for ten minutes.
			isOver := func() (bool, error) { return haveData(list) || hasOtherHosts(a), nil }
			err = client.Poll(command.Context(), 250*time.Millisecond, client.Within(bootTimeout, isOver))
			return exit.Wrap("wait for the live directories", err)
		},
	}
}

func haveData(list livedir.List) bool {
	table, err := hostaccess.LocalMounts()
	return err == nil && !slices.ContainsFunc(list, func(d livedir.Directory) bool {
		layer, _ := livedir.LayerAt(table, d.Path)
		return layer != livedir.Volume
	})
}

// hasOtherHosts is false until meshd answers.
func hasOtherHosts(a *client.App) bool {
	session, err := a.Dial()
	if err != nil {
		return false
	}
	defer session.Close()

	status, err := session.Status()
	isOther := func(c api.CellInfo) bool { return !c.Self && c.State != api.MemberGone && !c.Revoked }
	return err == nil && slices.ContainsFunc(status.Cells, isOther)
}
