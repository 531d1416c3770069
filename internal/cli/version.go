package cli

import (
	"errors"
	"runtime"

	"colloid.net/internal/version"
	"colloid.net/ipc/api"
	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"
)

// versionDocument is the output of `version -o json`.
type versionDocument struct {
	Version  string          `json:"version"`
	Go       string          `json:"go"`
	Platform string          `json:"platform"`
	Daemon   *api.HelloReply `json:"daemon,omitempty"`
}

func versionCommand(a *app) *cobra.Command {
	var format outputFormat
	command := &cobra.Command{
		Use:     "version",
		Short:   "Print the client and daemon versions",
		Example: "  colloid version",
		Args:    cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			document := versionDocument{Version: version.String(), Go: runtime.Version(),
				Platform: runtime.GOOS + "/" + runtime.GOARCH}
			s, silence := a.dial()
			if silence == nil {
				defer s.close()
				var reply *api.HelloReply
				if reply, silence = s.hello(); silence == nil {
					document.Daemon = reply
				}
			}
			if format == formatJSON {
				return a.printJSON(document)
			}
			a.data("colloid %s (%s, %s)", document.Version, document.Go, document.Platform)
			if document.Daemon == nil {
				if errors.Is(silence, errNoDaemon) || errors.Is(silence, unix.ECONNREFUSED) {
					a.data("meshd not running")
				} else { // the daemon is hung or denies access
					a.data("meshd version unavailable: %s", silence)
				}
				return nil
			}
			a.data("meshd %s, cell %s, %s", printable(document.Daemon.Version), document.Daemon.Cell,
				printable(document.Daemon.State))
			return nil
		},
	}
	format.register(command)
	return command
}
