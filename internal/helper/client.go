package helper

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/signal"

	"golang.org/x/sys/unix"

	"colloid.net/internal/policyfile"
	"colloid.net/internal/service"
	"colloid.net/ipc/launch"
)

// ClientMain is the main function of a helper that meshd does not command, and that is a client of the local API
// instead. parse validates its policy file. run gets the path of the API socket, and returns when ctx is cancelled or
// the policy has no work for the helper. If it returns an error, the process exits with status 1. The caller may define
// further flags in flag.CommandLine first.
func ClientMain[P any](name string, parse policyfile.Parser[P],
	run func(ctx context.Context, socket string, policy policyfile.Options) error) {
	report := launch.CaptureCrashOutput()
	slog.SetDefault(service.NewLogger(name, os.Stderr))
	var p Process
	flag.StringVar(&p.Directory, "directory", "/var/lib/colloid/"+name, "state `directory`")
	flag.StringVar(&p.Policy.Path, "policy", "/etc/colloid/"+name+".policy", "policy `file`")
	socket := flag.String("socket", "/run/colloid/colloid.sock", "`path` of meshd's API socket")
	launcher := flag.Int("launcher-fd", -1, "`descriptor` that the launcher closes when it exits")
	check := flag.Bool("check-policy", false, "validate the policy file and exit")
	flag.Parse()
	if *check {
		text, err := policyfile.Read(p.Policy.Path, nil)
		if err == nil {
			_, err = parse(p.Policy.Path, text)
		}
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(launch.ExitMisconfigured)
		}

		return
	}

	fail := func(err error) {
		slog.Error("exiting", "error", err)
		report(err)
		if errors.Is(err, ErrMisconfigured) {
			os.Exit(launch.ExitMisconfigured)
		}
		os.Exit(1)
	}
	if err := p.Open(); err != nil {
		fail(err)
	}
	defer p.Close()

	signal.Ignore(unix.SIGHUP, unix.SIGPIPE)
	ctx, stop := signal.NotifyContext(context.Background(), unix.SIGTERM, unix.SIGINT)
	defer stop()

	if *launcher >= 0 {
		// Programs that the helper runs must not inherit the descriptor, but one that replaces it afterwards needs it.
		unix.CloseOnExec(*launcher)
		defer func() { _, _ = unix.FcntlInt(uintptr(*launcher), unix.F_SETFD, 0) }()
		go func() {
			_, _ = io.Copy(io.Discard, os.NewFile(uintptr(*launcher), "launcher"))
			stop()
		}()
	}

	if err := run(ctx, *socket, p.Policy); err != nil {
		p.Close()
		fail(err)
	}
}
