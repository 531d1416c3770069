// Command edged is the HTTP ingress. The launcher or systemd starts it when its policy changes, and it exits with status
// 0 if the policy has no listeners.
package main

import (
	"context"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/signal"

	"golang.org/x/sys/unix"

	"colloid.net/edged"
	"colloid.net/edged/policy"
	"colloid.net/internal/policyfile"
	"colloid.net/internal/service"
	"colloid.net/ipc/helper"
	"colloid.net/ipc/launch"
)

func main() {
	report := launch.CaptureCrashOutput()
	slog.SetDefault(service.NewLogger("edged", os.Stderr))
	var p helper.Process
	flag.StringVar(&p.Directory, "directory", "/var/lib/colloid/edged", "state `directory`")
	flag.StringVar(&p.Policy.Path, "policy", "/etc/colloid/edged.policy", "policy `file`")
	socket := flag.String("socket", "/run/colloid/colloid.sock", "`path` of meshd's API socket")
	launcher := flag.Int("launcher-fd", -1, "`descriptor` that the launcher closes when it exits")
	check := flag.Bool("check-policy", false, "validate the policy file and exit")
	flag.Parse()
	if *check {
		text, err := policyfile.Read(p.Policy.Path, nil)
		if err == nil {
			_, err = policy.Parse(p.Policy.Path, text)
		}
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(launch.ExitMisconfigured)
		}
		return
	}
	if err := p.Open(); err != nil {
		slog.Error("exiting", "error", err)
		report(err)
		os.Exit(1)
	}
	defer p.Close()
	signal.Ignore(unix.SIGHUP, unix.SIGPIPE)
	ctx, stop := signal.NotifyContext(context.Background(), unix.SIGTERM, unix.SIGINT)
	defer stop()
	if *launcher >= 0 {
		go func() {
			_, _ = io.Copy(io.Discard, os.NewFile(uintptr(*launcher), "launcher"))
			stop()
		}()
	}
	edged.Run(ctx, *socket, p.Policy)
}
