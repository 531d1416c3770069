package host

import (
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"colloid.net/cli/client"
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

// DaemonFlagsTopic returns `colloid help daemon-flags`.
func DaemonFlagsTopic() *cobra.Command {
	return &cobra.Command{
		Use:   "daemon-flags",
		Short: "Flags for running the daemons in the foreground",
		Long: `Without a command, colloid runs the daemons on this machine in the foreground, as a cluster of one host.
These flags configure the daemons. They also apply when "colloid connect" starts the daemons.
A host with the package reads the same settings from /etc/colloid/colloid.conf.

` + daemonFlags(new(client.CellFlags)).FlagUsages(),
	}
}
