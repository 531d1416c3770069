package cli

import (
	"strings"

	"github.com/spf13/cobra"

	"colloid.net/cli/backups"
	"colloid.net/cli/client"
	"colloid.net/cli/cluster"
	"colloid.net/cli/host"
	"colloid.net/cli/images"
	"colloid.net/cli/network"
	"colloid.net/cli/provision"
	"colloid.net/cli/security"
	"colloid.net/cli/workloads"
)

// noun completes a command that groups the verbs for one kind of object. Its singular and its plural both work, and if
// it has the verb ls, the bare noun lists.
func noun(command *cobra.Command) *cobra.Command {
	other, isPlural := strings.CutSuffix(command.Name(), "s")
	if !isPlural {
		other += "s"
	}
	command.Aliases = append(command.Aliases, other)

	return defaultTo("ls", command)
}

// defaultTo makes a command that is given no verb act like the named one, if it has it.
func defaultTo(verb string, command *cobra.Command) *cobra.Command {
	for _, sub := range command.Commands() {
		if sub.Name() == verb {
			command.RunE = sub.RunE
			command.Annotations = sub.Annotations
			command.Flags().AddFlagSet(sub.Flags())
		}
	}
	return command
}

// addVerbAliases lets every ls and rm below a command be spelled out, as Docker does.
func addVerbAliases(command *cobra.Command) {
	switch name := command.Name(); {
	case command.Hidden:
	case name == "ls":
		command.Aliases = append(command.Aliases, "list")
	case name == "rm":
		command.Aliases = append(command.Aliases, "remove")
	}

	for _, sub := range command.Commands() {
		addVerbAliases(sub)
	}
}

func cellsCommand(a *client.App) *cobra.Command {
	command := cluster.CellsCommand(a)
	command.AddCommand(provision.AddCommand(a), provision.ReplaceCommand(a), provision.UpgradeCommand(a), provision.RebootCommand(a))
	command.AddCommand(host.LogLevelCommand(a), host.ProfileCommand(a), provision.CheckFormatCommand(a))
	return command
}

func backupsCommand(a *client.App) *cobra.Command {
	command := backups.Command(a)
	command.AddCommand(provision.BackupSetupCommand(a))
	return command
}

func imagesCommand(a *client.App) *cobra.Command {
	command := images.Command(a)
	command.AddCommand(provision.RegistryCommands(a)...)
	return command
}

func networkCommand(a *client.App) *cobra.Command {
	command := &cobra.Command{
		Use:     "network",
		Short:   "List HTTP routes and VIPs, and diagnose connectivity",
		Example: "  colloid network ingress\n  colloid network check",
	}

	command.AddCommand(network.IngressCommand(a), noun(network.VipsCommand(a)), cluster.NetcheckCommand(a))
	return defaultTo("ingress", command)
}

func clusterCommand(a *client.App) *cobra.Command {
	command := &cobra.Command{
		Use:     "cluster",
		Short:   "Manage the cluster file, host policies, joining and auditing",
		Example: "  colloid cluster token\n  colloid cluster rebalance --dry-run",
	}

	policy := host.PolicyCommand(a)
	policy.AddCommand(provision.PolicyCommands(a)...)

	command.AddCommand(
		provision.DiffCommand(a),
		provision.ApplyCommand(a),
		provision.PullCommand(a),
		provision.RebuildCommand(a),
		cluster.RebalanceCommand(a),
		cluster.TokenCommand(a),
		cluster.LockCommand(a),
		cluster.UnlockCommand(a),
		cluster.WaiveCommand(a),
		policy,
		provision.WitnessCommand(a),
		security.ControlCommand(a),
		security.AuditCommand(a, provision.HostShells(a)),
		host.MetricsCommand(a),
		workloads.ExportCommand(a),
	)
	return command
}

func trustCommand(a *client.App) *cobra.Command {
	command := security.TrustCommand(a, provision.Team{App: a})
	command.AddCommand(provision.RecoverCommand(a))
	command.AddCommand(security.OperatorCommand(a), security.FreezeCommand(a), security.UnfreezeCommand(a))
	return defaultTo("show", command)
}
