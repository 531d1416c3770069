// Command runnerd runs workloads for meshd, subject to host policy. The subcommands shim, stage, wasm-worker, images
// and fetch are internal.
//
// The go:debug setting stops the Go runtime from holding host cgroup files open inside sandboxes.
//
//go:debug containermaxprocs=0
package main

import (
	"context"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"syscall"

	"colloid.net/internal/helper"
	"colloid.net/internal/version"
	"colloid.net/runnerd"
	"colloid.net/runnerd/cgroup"
	"colloid.net/runnerd/image"
	"colloid.net/runnerd/policy"
	"colloid.net/runnerd/shim"
	"colloid.net/runnerd/wasm"
	"golang.org/x/sys/unix"
)

func main() {
	if exit, is := image.Children(); is {
		os.Exit(exit)
	}
	if exit, is := shim.Children(); is {
		os.Exit(exit)
	}
	if len(os.Args) == 2 && os.Args[1] == wasm.Argument {
		os.Exit(wasm.Main(shim.ExtraFirst))
	}

	var options runnerd.Options
	var operators, parent string
	helper.Main("runnerd", helper.Commanded, func(flags *flag.FlagSet) {
		flags.StringVar(&options.Credentials, "credentials", "/etc/colloid/registries.credentials", "`file` of registry credentials")
		flags.StringVar(&options.TrustPolicy, "trust-policy", "/etc/colloid/trust.policy", "`file` that pins the root key")
		flags.StringVar(&operators, "operator-socket", "", "`path` of the socket for colloid images")
		flags.StringVar(&parent, "cgroup-parent", "", "`cgroup` below which instances run (default: runnerd's own)")
	}, policy.Parse, func(ctx context.Context, p *helper.Process) error { return run(ctx, p, options, operators, parent) })
}

func run(ctx context.Context, p *helper.Process, options runnerd.Options, operators, parent string) error {
	if usesCgo() {
		return fmt.Errorf("%w: runnerd was built with cgo, so it cannot start a container or a module. "+
			"Build it with `make build`, or set CGO_ENABLED=0", helper.ErrMisconfigured)
	}

	shim.IsolateDescriptors()
	useShim()
	groups, err := cgroup.DetectIn(parent, os.Getpid())
	if err != nil {
		slog.Warn("cgroups are unavailable, so limits are not enforced", "error", err)
		groups = nil
	}
	defer groups.Close()

	options.Process, options.Groups, options.Worker, options.Software = p, groups, worker(), version.String()
	supervisor, err := runnerd.Open(options)
	if err != nil {
		return err
	}
	defer supervisor.Close()

	if operators != "" {
		_ = supervisor.ServeOperators(operators) // it raises an alarm
	}

	return supervisor.Serve(ctx)
}

// usesCgo reports whether the program is linked with C, as after a plain `go build` on a machine with a C compiler. Such
// a program cannot drop privileges on all threads, and needs libraries that a sandbox lacks.
func usesCgo() bool {
	_, _, errno := syscall.AllThreadsSyscall(syscall.SYS_GETPID, 0, 0, 0)
	return errno == syscall.ENOTSUP
}

// useShim selects the runnerd-shim binary next to this one, if installed. Otherwise runnerd re-executes itself.
func useShim() {
	self, err := os.Executable()
	if err == nil {
		_ = shim.UseProgram(filepath.Join(filepath.Dir(self), "runnerd-shim"))
	}
}

// worker opens the runnerd-wasm binary next to this one, if installed, and keeps it open. Otherwise runnerd re-executes
// itself.
func worker() string {
	self, err := os.Executable()
	if err != nil {
		return ""
	}

	fd, err := unix.Open(filepath.Join(filepath.Dir(self), wasm.Program), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return ""
	}

	return fmt.Sprintf("/proc/self/fd/%d", fd)
}
