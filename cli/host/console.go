package host

import (
	"os"
	"path/filepath"
	"strings"

	"colloid.net/addons/console"
	"colloid.net/cli/client"
	"colloid.net/cli/client/relay"
	"colloid.net/cli/exit"
	"github.com/spf13/cobra"
)

// ConsoleCommand returns `colloid console`.
func ConsoleCommand(a *client.App) *cobra.Command {
	command := serverCommand(a, "127.0.0.1:12480", &cobra.Command{
		Use:   "console",
		Short: "Serve the web console",
		Long: `Prints a URL with a session token, and serves the console until interrupted. Anyone who has the URL can use
the console with your access to the cluster. Addresses other than loopback need TLS.

With a remote cluster, the console runs on this machine and signs with your operator key.`,
		Example:     "  colloid console\n  colloid console --read-only --listen :8443 --tls-cert cert.pem --tls-key key.pem",
		Annotations: client.Properties{Immediate: true, Streams: true}.Annotations(),
	})

	command.Flags().Bool("read-only", false, "refuse all changes")
	command.Flags().String("url-file", "", "write the URL to `FILE` instead of standard output")
	return command
}

// MetricsCommand returns `colloid cluster metrics`.
func MetricsCommand(a *client.App) *cobra.Command {
	return serverCommand(a, "127.0.0.1:12481", &cobra.Command{
		Use:   "metrics",
		Short: "Serve Prometheus metrics",
		Long: `Serves metrics at /metrics until interrupted, without authentication. Run it on every host: each reports the
state of the whole cluster, but only its own alarms, traffic and instance usage.`,
		Example:     "  colloid cluster metrics --listen :12481",
		Annotations: client.Properties{Scope: client.ScopeHost, Streams: true}.Annotations(),
	})
}

// serverCommand completes a command that becomes consoled, which takes the same flags.
func serverCommand(a *client.App, address string, command *cobra.Command) *cobra.Command {
	command.Flags().String("listen", address, "`ADDRESS` and port to listen on")
	command.Flags().String("tls-cert", "", "PEM `FILE` with the TLS certificate chain")
	command.Flags().String("tls-key", "", "PEM `FILE` with the TLS private key")
	command.MarkFlagsRequiredTogether("tls-cert", "tls-key")
	command.Args = cobra.NoArgs

	command.RunE = func(*cobra.Command, []string) error {
		if a.IsRemote() {
			return remoteConsole(a, command)
		}
		return execServer(a, command)
	}

	return command
}

// remoteConsole serves the console of a remote cluster from this process. It reads the state through a private socket,
// while its commands log in by themselves, and so distrust the cell like any remote command.
func remoteConsole(a *client.App, command *cobra.Command) error {
	if _, err := a.FindAPI(); err != nil {
		return err
	}

	self, err := os.Executable()
	if err != nil {
		return exit.Errorf(exit.Failed, "%w", err)
	}

	directory, err := os.MkdirTemp("", "colloid-console-")
	if err != nil {
		return exit.Errorf(exit.Failed, "%w", err)
	}
	a.AtExit(func() { _ = os.RemoveAll(directory) })

	socket := filepath.Join(directory, "api.sock")
	listener, err := relay.ServeAPI(socket, a.FindLiveAPI)
	if err != nil {
		return exit.Errorf(exit.Failed, "%w", err)
	}
	defer listener.Close()

	flag := func(name string) string { return command.Flag(name).Value.String() }
	endpoint := console.Endpoint{
		Address: flag("listen"), CertFile: flag("tls-cert"), KeyFile: flag("tls-key"), URLFile: flag("url-file"), Output: a.Output,
	}
	options := console.Options{
		Feed: console.NewFeed(socket), Socket: socket, CLI: self, ClusterFlag: clusterFlag(a), ReadOnly: flag("read-only") == "true",
	}

	a.Watches.Store(true)
	if err := endpoint.ServeConsole(command.Context(), options); err != nil {
		return exit.Errorf(exit.Failed, "console: %w", err)
	}
	return nil
}

// clusterFlag returns the flag that selects the same remote cluster, even after the current context has changed.
func clusterFlag(a *client.App) string {
	target, _ := a.Target()
	if target.Name != "" {
		return "--context=" + target.Name
	}

	var cells []string
	for _, destination := range target.Cells {
		cells = append(cells, destination.String())
	}
	return "--ssh=" + strings.Join(cells, ",")
}
