// Command mountd mounts synchronous volumes. The launcher or systemd starts it when its policy changes, and it exits with
// status 0 if the policy allows none.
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

	"colloid.net/internal/helper"
	"colloid.net/internal/policyfile"
	"colloid.net/internal/service"
	"colloid.net/ipc/launch"
	"colloid.net/volumed/mountd"
)

func main() {
	mountd.RunChild(os.Args[1:])
	report := launch.CaptureCrashOutput()
	slog.SetDefault(service.NewLogger("mountd", os.Stderr))
	var p helper.Process
	flag.StringVar(&p.Directory, "directory", "/var/lib/colloid/mountd", "state `directory`")
	flag.StringVar(&p.Policy.Path, "policy", "/etc/colloid/mountd.policy", "policy `file`")
	launcher := flag.Int("launcher-fd", -1, "`descriptor` that the launcher closes when it exits")
	check := flag.Bool("check-policy", false, "validate the policy file and exit")
	flag.Parse()
	if *check {
		text, err := policyfile.Read(p.Policy.Path, nil)
		if err == nil {
			_, err = mountd.ParsePolicy(p.Policy.Path, text)
		}
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(launch.ExitMisconfigured)
		}

		return
	}

	signal.Notify(make(chan os.Signal, 1), unix.SIGHUP, unix.SIGPIPE) // children would inherit signal.Ignore
	release := make(chan os.Signal, 1)
	signal.Notify(release, helper.ReleaseSignal)
	ctx, stop := signal.NotifyContext(context.Background(), unix.SIGTERM, unix.SIGINT, service.RestartSignal)
	defer stop()

	if *launcher >= 0 {
		unix.CloseOnExec(*launcher)
		go func() {
			_, _ = io.Copy(io.Discard, os.NewFile(uintptr(*launcher), "launcher"))
			stop()
		}()
	}

	err := p.Open()
	if err == nil {
		err = mountd.Run(ctx, &p, release)
		p.Close()
	}

	if err != nil {
		slog.Error("exiting", "error", err)
		report(err)
		os.Exit(1)
	}
}
