// Command edged is the HTTP ingress. The launcher or systemd starts it when its policy changes, and it exits with status
// 0 if the policy has no listeners. On SIGUSR2 it executes its binary again without closing its ports.
package main

import (
	"context"
	"log/slog"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"colloid.net/addons/edged"
	"colloid.net/internal/helper"
	"colloid.net/internal/policyfile/edge"
	"colloid.net/ipc/launch"
)

func main() {
	binary, _ := os.Executable() // an upgrade replaces the file at this path
	var sockets string
	helper.Main("edged", helper.Client, nil, edge.Parse, func(ctx context.Context, p *helper.Process) error {
		sockets = edged.Run(ctx, p.Socket, p.Policy, p.RestartRequests())
		return nil
	})
	if sockets == "" {
		return
	}

	name, _, _ := strings.Cut(sockets, "=")
	_ = os.Unsetenv(name) // it may be left from the previous restart
	err := unix.Exec(binary, os.Args, slices.Concat(os.Environ(), launch.KeepCrashOutput(), []string{sockets}))
	slog.Error("cannot restart", "binary", binary, "error", err)
	os.Exit(1)
}
