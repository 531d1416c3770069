package host

import (
	"os"

	"colloid.net/internal/cli/client"
	"colloid.net/internal/cli/exit"
	"colloid.net/internal/launcher"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"golang.org/x/sys/unix"
)

// ConsoleCommand returns `colloid console`.
func ConsoleCommand(a *client.App) *cobra.Command {
	command := serverCommand(a, "127.0.0.1:12480", &cobra.Command{
		Use:   "console",
		Short: "Serve the web console",
		Long: `Prints a URL with a session token, and serves the console until interrupted. Anyone who has the URL can use
the console with your access to the cluster. Addresses other than loopback need TLS; alternatively, forward the port
with "ssh -L 12480:127.0.0.1:12480 HOST".`,
		Example: "  colloid console\n  colloid console --read-only --listen :8443 --tls-cert cert.pem --tls-key key.pem",
	})
	command.Flags().Bool("read-only", false, "refuse all changes")
	command.Flags().String("url-file", "", "write the URL to `FILE` instead of standard output")
	return command
}

// MetricsCommand returns `colloid metrics`.
func MetricsCommand(a *client.App) *cobra.Command {
	return serverCommand(a, "127.0.0.1:12481", &cobra.Command{
		Use:   "metrics",
		Short: "Serve Prometheus metrics",
		Long: `Serves metrics at /metrics until interrupted, without authentication. Run it on every cell: each reports the
state of the whole cluster, but only its own alarms, traffic and instance usage.`,
		Example: "  colloid metrics --listen :12481",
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
		// With --socket, a service can start while meshd is down.
		socket := client.PlainPath(a.Socket)
		if a.Socket == "" {
			if err := a.With(func(s *client.Session) error { socket = s.Path; return nil }); err != nil {
				return err
			}
		}
		self, err := os.Executable()
		if err != nil {
			return exit.Errorf(exit.Failed, "%w", err)
		}
		path, err := launcher.FindBinary("consoled", a.Variable)
		if err != nil {
			return exit.Errorf(exit.Failed, "%w", err)
		}
		arguments := []string{path, "--mode", command.Name(), "--socket", socket, "--cli", self}
		command.LocalFlags().VisitAll(func(f *pflag.Flag) {
			if f.Name != "help" {
				arguments = append(arguments, "--"+f.Name+"="+f.Value.String())
			}
		})
		return exit.Errorf(exit.Failed, "start %s: %w", path, unix.Exec(path, arguments, os.Environ()))
	}
	return command
}
