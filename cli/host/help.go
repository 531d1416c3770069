package host

import (
	"os"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"colloid.net/cli/client"
	"colloid.net/cli/client/paths"
	"colloid.net/cli/compose"
)

// annotationDaemon marks the flags that configure the daemons, which are also the settings of colloid.conf.
const annotationDaemon = "colloid_daemon"

// RegisterCellFlags adds the flags that configure the local cell. Only [DaemonFlagsTopic] lists them.
func RegisterCellFlags(f *client.CellFlags, all *pflag.FlagSet) {
	daemonFlags(f).VisitAll(func(flag *pflag.Flag) {
		flag.Annotations = map[string][]string{annotationDaemon: {"true"}}
		flag.Hidden = true
		all.AddFlag(flag)
	})
}

// MeansDaemons reports whether `colloid` without a command should start the daemons. A new cluster admits its neighbours for a
// while, so that must not happen to an operator who expects the help.
func MeansDaemons(a *client.App, flags *pflag.FlagSet) bool {
	isConfigured := a.Variable(paths.EnvironmentDirectory) != ""
	flags.Visit(func(f *pflag.Flag) { isConfigured = isConfigured || f.Annotations[annotationDaemon] != nil })
	if isConfigured {
		return true
	}

	// systemd runs the daemons of a package.
	directory := paths.DefaultDirectory(a.Root, a.Variable)
	isManaged := directory == paths.SystemDirectory && client.ServiceInstalled()
	if state, _ := os.ReadDir(directory); len(state) > 0 && !isManaged {
		return true
	}

	contexts, err := a.Contexts()
	hasProject := compose.HasDefaultFile(".") || a.Variable("COMPOSE_FILE") != ""
	return err == nil && len(contexts.All) == 0 && !hasProject
}

// DaemonFlagsTopic returns `colloid help daemon-flags`.
func DaemonFlagsTopic() *cobra.Command {
	return &cobra.Command{
		Use:   "daemon-flags",
		Short: "Flags for running the daemons in the foreground",
		Long: `Without a command, colloid runs the daemons on this machine in the foreground, as a cluster of one host.
Beside a Compose file, or if you have a context, a new cluster needs one of the flags below.

These flags configure the daemons. They also apply when "colloid connect" starts the daemons.
A host with the package reads the same settings from /etc/colloid/colloid.conf.

` + client.FlagUsages(daemonFlags(new(client.CellFlags))),
	}
}
