package host

import (
	"log/slog"
	"os"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/internal/safepath"
	"colloid.net/internal/timetext"
)

const debugHelp = `DAEMON is meshd, a helper such as runnerd or edged, or the service console or metrics. Run the command as root on the
daemon's host.`

var logLevels = map[string]slog.Level{"debug": slog.LevelDebug, "info": slog.LevelInfo}

// LogLevelCommand returns `colloid cells log-level`.
func LogLevelCommand(a *client.App) *cobra.Command {
	return &cobra.Command{
		Use:     "log-level DAEMON debug|info",
		Short:   "Set the log level of a running daemon on this host",
		Long:    "The level lasts until the daemon restarts.\n\n" + debugHelp,
		Example: "  sudo colloid cells log-level meshd debug",
		Args:    cobra.ExactArgs(2),
		Annotations: client.Properties{
			Scope:  client.ScopeHost,
			Effect: &client.Object{Kind: client.KindDaemon, Result: "updated"},
		}.Annotations(),
		RunE: func(command *cobra.Command, arguments []string) error {
			daemon := arguments[0]
			level, known := logLevels[arguments[1]]
			if !known {
				return exit.Errorf(exit.Usage, "unknown log level %.40q: use debug or info", arguments[1])
			}

			if err := setLogLevel(command.Context(), a, daemon, level); err != nil {
				return err
			}
			a.Talk("%s now logs at level %s", daemon, arguments[1])
			return nil
		},
	}
}

// profileSuffixes maps each type of profile to the end of its default file name.
var profileSuffixes = map[string]string{"cpu": "-cpu.pprof", "heap": "-heap.pprof", "goroutines": "-goroutines.txt"}

// ProfileCommand returns `colloid cells profile`.
func ProfileCommand(a *client.App) *cobra.Command {
	var duration time.Duration
	command := &cobra.Command{
		Use:   "profile DAEMON cpu|heap|goroutines [FILE]",
		Short: "Take a profile of a running daemon on this host",
		Long: `Writes a CPU or heap profile for "go tool pprof", or the stacks of all goroutines as text. FILE must not exist, and
defaults to a name such as meshd-cpu.pprof. With -, the profile goes to standard output.

` + debugHelp,
		Example:     "  sudo colloid cells profile meshd cpu --duration 10s\n  sudo colloid cells profile runnerd goroutines -",
		Args:        cobra.RangeArgs(2, 3),
		Annotations: client.Properties{Scope: client.ScopeHost, Streams: true}.Annotations(),
		RunE: func(command *cobra.Command, arguments []string) error {
			daemon := arguments[0]
			kind := arguments[1]
			suffix, known := profileSuffixes[kind]
			switch {
			case !known:
				return exit.Errorf(exit.Usage, "unknown type of profile %.40q: use cpu, heap or goroutines", kind)
			case kind != "cpu" && command.Flags().Changed("duration"):
				return exit.Errorf(exit.Usage, "--duration applies only to a CPU profile")
			case kind != "cpu":
				duration = 0
			case duration <= 0 || duration > time.Hour:
				return exit.Errorf(exit.Usage, "--duration must be positive and at most 1h")
			}

			path := daemon + suffix
			if len(arguments) == 3 {
				path = arguments[2]
			}
			if _, err := os.Lstat(path); err == nil && path != "-" {
				return exit.Errorf(exit.Usage, "%s exists: remove it or name another file", path)
			}

			profile, err := takeProfile(command.Context(), a, daemon, kind, duration)
			if err != nil {
				return err
			}
			return saveProfile(a, path, profile)
		},
	}

	command.Flags().Var(timetext.Flag(&duration, 30*time.Second), "duration", "how long to sample the CPU")
	return command
}

func saveProfile(a *client.App, path string, profile []byte) error {
	if path == "-" {
		_, err := a.Output.Write(profile)
		return err
	}

	if err := safepath.WriteFile(path, profile, 0o600); err != nil {
		return exit.Errorf(exit.Failed, "save the profile: %w", err)
	}
	a.Talk("wrote %s", path)
	return nil
}
