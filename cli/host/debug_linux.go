package host

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/client/paths"
	"colloid.net/cli/exit"
	"colloid.net/cli/host/launcher"
	"colloid.net/cli/output"
	"colloid.net/internal/debugsock"
	"golang.org/x/sys/unix"
)

func setLogLevel(ctx context.Context, a *client.App, daemon string, level slog.Level) error {
	_, err := askDaemon(ctx, a, daemon, debugsock.Request{Level: &level})
	return err
}

func takeProfile(ctx context.Context, a *client.App, daemon, kind string, duration time.Duration) ([]byte, error) {
	return askDaemon(ctx, a, daemon, debugsock.Request{Profile: kind, Duration: duration})
}

func askDaemon(ctx context.Context, a *client.App, daemon string, request debugsock.Request) (profile []byte, err error) {
	directories := daemonDirectories(a.SocketPaths()[0])
	directory, known := directories[daemon]
	if !known {
		names := strings.Join(slices.Sorted(maps.Keys(directories)), ", ")
		return nil, exit.Errorf(exit.Usage, "no daemon is called %.40q: use one of %s", daemon, names)
	}
	if !a.Root {
		return nil, exit.Errorf(exit.Failed, "only root may debug a daemon: run the command with sudo")
	}

	profile, err = debugsock.Call(ctx, directory, request)
	if errors.Is(err, os.ErrNotExist) || errors.Is(err, unix.ECONNREFUSED) {
		return nil, exit.Errorf(exit.Unreachable,
			"%s does not listen in %s on this machine: run the command on its host, check that it runs, or choose the cell with --socket",
			daemon, directory)
	}
	if err != nil {
		return nil, exit.Errorf(exit.Failed, "ask %s: %.300s", daemon, output.Printable(err.Error()))
	}

	return profile, nil
}

// daemonDirectories maps the name of each daemon to the directory of its debugging socket, for the cell with the given
// API socket.
func daemonDirectories(apiSocket string) map[string]string {
	cell := paths.SystemDirectory
	if run := filepath.Dir(apiSocket); run != paths.SystemRunDirectory {
		cell = filepath.Join(run, "..")
	}

	directories := map[string]string{
		"meshd": filepath.Join(cell, "meshd"),
		// These services keep no state, and have a RuntimeDirectory instead.
		"console": "/run/colloid-console",
		"metrics": "/run/colloid-metrics",
	}
	for _, helper := range launcher.Helpers {
		directories[helper.Name] = filepath.Join(cell, helper.Name)
	}
	return directories
}
