//go:build !linux

package host

import (
	"context"
	"log/slog"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// RunCell fails, because cells run only on Linux.
func RunCell(*cobra.Command, *client.App, func(*client.Session) error) error { return exit.ErrNotLinux }

// ServiceCommand returns a hidden command that fails, because cells run only on Linux.
func ServiceCommand(*client.App) *cobra.Command {
	return &cobra.Command{
		Use:         "service",
		Hidden:      true,
		Annotations: client.Properties{Scope: client.ScopeHost}.Annotations(),
		RunE:        func(*cobra.Command, []string) error { return exit.ErrNotLinux },
	}
}

func checkPolicy(context.Context, *client.App, string, string) error { return exit.ErrNotLinux }

var doctorDocument []struct{}

func runDoctor(context.Context, *client.App, *pflag.FlagSet, client.OutputFormat) error {
	return exit.ErrNotLinux
}

func execServer(*client.App, *cobra.Command) error { return exit.ErrNotLinux }

func setLogLevel(context.Context, *client.App, string, slog.Level) error { return exit.ErrNotLinux }

func takeProfile(context.Context, *client.App, string, string, time.Duration) ([]byte, error) {
	return nil, exit.ErrNotLinux
}
