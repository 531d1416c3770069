package provision

import (
	"cmp"
	"slices"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"github.com/spf13/cobra"
)

// DiffCommand returns `colloid cluster diff`.
func DiffCommand(a *client.App) *cobra.Command {
	o := options{dryRun: true, setsUpHosts: true, isExact: true}
	command := &cobra.Command{
		Use:   "diff",
		Short: "Show how the hosts differ from the cluster file",
		Long: `Logs in to every host and shows what "colloid cluster apply" would change. It exits with status 1 if there is a
difference, or if a host cannot be checked. The command sends no secrets, so the hosts cannot validate a policy that
contains a new secret until you apply it.`,
		Example: "  colloid cluster diff",
		Args:    cobra.NoArgs,
		RunE: func(command *cobra.Command, _ []string) error {
			c, err := openChange(command.Context(), a, o)
			if err != nil {
				return err
			}
			if err := c.apply(command.Context()); err != nil {
				return err
			}

			if slices.ContainsFunc(c.differences(), func(d difference) bool { return len(d.Changes) > 0 }) {
				err = exit.Silent(exit.Failed)
			}
			return cmp.Or(c.reportMissed(), err)
		},
	}

	o.format.Register(command, []difference{})
	o.packageFlags.register(command)
	return command
}

// ApplyCommand returns `colloid cluster apply`.
func ApplyCommand(a *client.App) *cobra.Command {
	o := options{isExact: true}
	command := &cobra.Command{
		Use:   "apply",
		Short: "Make the hosts match the cluster file",
		Long: `Sets up the hosts that are new in the cluster file, and applies the file's policy, labels and operators to all
hosts. The command refuses a file that is older than the one last applied.

It asks for confirmation before it uses a new host or address. It also asks before it removes a host, an operator,
or a policy line that was written by hand. A host that you remove first moves its workloads to the other hosts. If
that host is dead, the cluster forgets it.

If a host is down, the command changes the other hosts and then fails. It is safe to interrupt and to repeat.`,
		Example: "  colloid cluster apply",
		Args:    cobra.NoArgs,
		RunE: func(command *cobra.Command, _ []string) error {
			c, err := openChange(command.Context(), a, o)
			if err != nil {
				return err
			}
			return c.apply(command.Context())
		},
	}

	o.format.Register(command, []difference{})
	o.registerSetUp(command)
	o.registerOpenPorts(a, command)
	return command
}
