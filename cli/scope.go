package cli

import (
	"strings"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/internal/cmdline"
)

// chooseFreshness decides whether a command first lets its cell catch up with the others, and whether it waits for that.
func chooseFreshness(a *client.App, command *cobra.Command, arguments []string) {
	properties := client.PropertiesOf(command)
	if command.Hidden || properties.Scope == client.ScopeHost {
		return
	}

	a.CatchesUp = !properties.OwnView || len(arguments) > 0
	a.AwaitsSync = !properties.Immediate
	a.KeepsDefinitions = properties.KeepsDefinitions
}

// checkScope keeps a command from acting on a machine that the operator did not mean.
func checkScope(a *client.App, command *cobra.Command) error {
	name := command.CommandPath()
	scope := client.PropertiesOf(command).Scope
	isForAll, _ := command.Flags().GetBool(client.AllHostsFlag) // most commands lack the flag
	if scope == client.ScopeHost && !isForAll {
		namesCluster := a.Context != "" && a.Context != client.LocalContext
		if a.SSH != "" || namesCluster {
			return exit.Errorf(exit.Usage, "`%s` acts on the machine that it runs on\n  Use `%s`.",
				name, cmdline.Format("ssh HOST %s", strings.Fields(name)))
		}
		a.Local = true
	}

	if scope != client.ScopeCell {
		return nil
	}

	target, err := a.Target()
	if err != nil || target == nil {
		return err
	}

	// Where a context names another machine, the operator may have meant either that one or this one.
	isClear := len(target.Cells) == 1 && (target.Name == "" || target.IsLocal(target.Cells[0]))
	if !isClear {
		return exit.Errorf(exit.Usage, "`%s` acts on one host\n"+
			"  Choose it with --ssh USER@HOST, or this machine's with --context local.", name)
	}

	return nil
}
