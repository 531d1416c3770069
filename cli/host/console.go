package host

import (
	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/internal/safepath"
	"github.com/spf13/cobra"
)

// ConsoleCommand returns `colloid console`.
func ConsoleCommand(a *client.App) *cobra.Command {
	command := serverCommand(a, "127.0.0.1:12480", &cobra.Command{
		Use:   "console",
		Short: "Serve the web console",
		Long: `Prints a URL with a session token, and serves the console until interrupted. Anyone who has the URL can use
the console with your access to the cluster. Addresses other than loopback need TLS.

With a remote cluster, the console runs on this machine and signs with your operator key. That needs Linux, and the
program consoled beside colloid. Otherwise a cell serves a read-only console on this machine's loopback address.`,
		Example: "  colloid console\n  colloid console --read-only --listen :8443 --tls-cert cert.pem --tls-key key.pem",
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
		Long: `Serves metrics at /metrics until interrupted, without authentication. Run it on every cell: each reports the
state of the whole cluster, but only its own alarms, traffic and instance usage.`,
		Example: "  colloid cluster metrics --listen :12481",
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

// forwardConsole serves the console of a remote cell on this machine.
func forwardConsole(a *client.App, command *cobra.Command) error {
	flags := command.Flags()
	if flags.Changed("tls-cert") {
		return exit.Errorf(exit.Usage, "a remote console is served only on a loopback address: omit --tls-cert and --tls-key")
	}

	// The flags exist and have these types.
	address, _ := flags.GetString("listen")
	urlFile, _ := flags.GetString("url-file")

	announce := func(url string) error {
		if urlFile != "" {
			return safepath.WriteFile(urlFile, []byte(url+"\n"), 0o600)
		}
		a.Data("%s", url)
		return nil
	}

	a.Talk("warning: this console runs on a cell, where your key is not, and is read-only: see `colloid console --help`")
	a.Watches.Store(true)
	return a.With(func(s *client.Session) error {
		s.Close() // the console has its own connections
		if err := s.Relay.ForwardConsole(command.Context(), address, announce); err != nil {
			return exit.Errorf(exit.Failed, "console on %s: %w", s.Path, err)
		}
		return nil
	})
}
