package host

import (
	"os"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/host/launcher"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"golang.org/x/sys/unix"
)

// execServer replaces this process with consoled.
func execServer(a *client.App, command *cobra.Command) error {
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

	arguments := append([]string{path}, serverArguments(command, socket, self)...)
	return exit.Errorf(exit.Failed, "start %s: %w", path, unix.Exec(path, arguments, os.Environ()))
}

func serverArguments(command *cobra.Command, socket, cli string) []string {
	arguments := []string{"--mode", command.Name(), "--socket", socket, "--cli", cli}
	command.LocalFlags().VisitAll(func(f *pflag.Flag) {
		if f.Name != "help" {
			arguments = append(arguments, "--"+f.Name+"="+f.Value.String())
		}
	})
	return arguments
}
