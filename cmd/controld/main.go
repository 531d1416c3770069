// Command controld is a member of the optional control plane. The launcher or systemd starts it when its policy changes,
// and it exits with status 0 if the policy has no listen line.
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

	"colloid.net/controld"
	"colloid.net/internal/policyfile"
	"colloid.net/internal/service"
	"colloid.net/ipc/helper"
	"colloid.net/ipc/launch"
)

func main() {
	report := launch.CaptureCrashOutput()
	slog.SetDefault(service.NewLogger("controld", os.Stderr))
	var p helper.Process
	flag.StringVar(&p.Directory, "directory", "/var/lib/colloid/controld", "state `directory`")
	flag.StringVar(&p.Policy.Path, "policy", "/etc/colloid/controld.policy", "policy `file`")
	socket := flag.String("socket", "/run/colloid/colloid.sock", "`path` of meshd's API socket")
	pin := flag.String("trust-policy", "/etc/colloid/trust.policy", "`file` that pins the root key")
	launcher := flag.Int("launcher-fd", -1, "`descriptor` that the launcher closes when it exits")
	check := flag.Bool("check-policy", false, "validate the policy file and exit")
	flag.Parse()
	if *check {
		text, err := policyfile.Read(p.Policy.Path, nil)
		if err == nil {
			_, err = controld.ParsePolicy(p.Policy.Path, text)
		}
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(launch.ExitMisconfigured)
		}
		return
	}
	signal.Ignore(unix.SIGHUP, unix.SIGPIPE)
	ctx, stop := signal.NotifyContext(context.Background(), unix.SIGTERM, unix.SIGINT)
	defer stop()
	if *launcher >= 0 {
		go func() {
			_, _ = io.Copy(io.Discard, os.NewFile(uintptr(*launcher), "launcher"))
			stop()
		}()
	}
	err := p.Open()
	if err == nil {
		err = controld.Run(ctx, *socket, *pin, p.Policy)
		p.Close()
	}
	if err != nil {
		slog.Error("exiting", "error", err)
		report(err)
		os.Exit(1)
	}
}
