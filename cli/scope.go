package cli

import (
	"slices"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"github.com/spf13/cobra"
)

// hostCommands act on the machine that they run on, whatever the current context is.
var hostCommands = []string{
	"colloid", "colloid service", "colloid relay", "colloid connect", "colloid doctor", "colloid cluster metrics",
	"colloid cluster policy check", "colloid trust pin", "colloid cluster audit tail",
	"colloid cluster audit verify", "colloid cluster audit seal", "colloid cells log-level", "colloid cells profile",
}

// cellCommands change the cell that receives them, so they must not go to whichever cell of a context answers.
var cellCommands = []string{"colloid cells leave", "colloid cells accept-loss", "colloid images rm", "colloid images prune"}

// immediateCommands do not wait for a cell to sync before they begin, because they diagnose or repair one that cannot.
var immediateCommands = []string{
	"colloid status", "colloid ps", "colloid events", "colloid explain", "colloid get", "colloid top", "colloid console",
	"colloid cells", "colloid cells ls", "colloid cells accept-loss", "colloid cells leave", "colloid cells revoke",
	"colloid volumes", "colloid volumes ls", "colloid network check", "colloid cluster control status",
}

// catchesUp reports whether a command should see everything that has happened on other cells. Plain status does not: it shows
// one cell's view without any traffic, which is how an operator finds out that two views differ.
func catchesUp(command *cobra.Command, arguments []string) bool {
	name := command.CommandPath()
	isPlainStatus := name == "colloid status" && len(arguments) == 0
	return !isPlainStatus && !command.Hidden && !slices.Contains(hostCommands, name)
}

// awaitsSync reports whether a command should begin only once its cell has synced.
func awaitsSync(command *cobra.Command) bool {
	name := command.CommandPath()
	return !command.Hidden && !slices.Contains(immediateCommands, name) && !slices.Contains(hostCommands, name)
}

// checkScope keeps a command from acting on a machine that the operator did not mean.
func checkScope(a *client.App, command *cobra.Command) error {
	name := command.CommandPath()
	if slices.Contains(hostCommands, name) {
		namesCluster := a.Context != "" && a.Context != client.LocalContext
		if a.SSH != "" || namesCluster {
			return exit.Errorf(exit.Usage, "`%s` acts on the machine that it runs on: use `ssh HOST %s`", name, name)
		}
		a.Local = true
	}

	if !slices.Contains(cellCommands, name) {
		return nil
	}

	target, err := a.Target()
	if err != nil || target == nil {
		return err
	}
	if target.Name != "" || len(target.Cells) > 1 {
		return exit.Errorf(exit.Usage, "`%s` acts on one cell: choose it with --ssh USER@HOST, or this machine's with "+
			"--context local", name)
	}

	return nil
}
