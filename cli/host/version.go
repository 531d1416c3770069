package host

import (
	"errors"
	"runtime"
	"syscall"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/output"
	"colloid.net/internal/version"
	"colloid.net/ipc/api"
)

// versionDocument is the output of `version -o json`.
type versionDocument struct {
	Version  string          `json:"version"`
	Go       string          `json:"go"`
	Platform string          `json:"platform"`
	Daemon   *api.HelloReply `json:"daemon,omitempty"`
}

// VersionCommand returns `colloid version`.
func VersionCommand(a *client.App) *cobra.Command {
	var format client.OutputFormat
	var short bool
	command := &cobra.Command{
		Use:     "version",
		Hidden:  true, // the help lists --version
		Short:   "Print the client and daemon versions",
		Example: "  colloid version",
		Args:    cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			if short {
				a.Data("%s", version.String())
				return nil
			}

			document := versionDocument{Version: version.String(), Go: runtime.Version(),
				Platform: runtime.GOOS + "/" + runtime.GOARCH}
			s, silence := a.Dial()
			if silence == nil {
				defer s.Close()
				var reply *api.HelloReply
				reply, silence = s.Hello()
				if silence == nil {
					document.Daemon = reply
				}
			}

			if format == client.FormatJSON {
				return a.PrintJSON(document)
			}

			a.Data("colloid %s (%s, %s)", document.Version, document.Go, document.Platform)
			if document.Daemon == nil {
				if errors.Is(silence, client.ErrNoDaemon) || errors.Is(silence, syscall.ECONNREFUSED) {
					a.Data("meshd not running")
				} else { // the daemon is hung or denies access
					a.Data("meshd version unavailable: %s", silence)
				}
				return nil
			}

			a.Data("meshd %s, cell %s, %s", output.Printable(document.Daemon.Version), document.Daemon.Cell,
				output.Printable(string(document.Daemon.State)))
			return nil
		},
	}

	format.Register(command, versionDocument{})
	command.Flags().BoolVar(&short, "short", false, "print only the client's version")
	command.MarkFlagsMutuallyExclusive("short", "output")
	return command
}
