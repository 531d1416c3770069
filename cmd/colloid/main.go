// Command colloid is the Colloid CLI. Without arguments, it runs this machine's cell. Through a link named docker or
// docker-compose, it answers for the projects that have moved from Docker.
package main

import (
	"context"
	"os"
	"os/signal"
	"os/user"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"syscall"

	"colloid.net/cli"
	"colloid.net/cli/client"
	"colloid.net/cli/docker/link"
	"colloid.net/cli/docker/movedlist"
	_ "colloid.net/internal/ballast"
)

func main() {
	setHome()
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	code := run(ctx)
	stop()
	os.Exit(code)
}

func run(ctx context.Context) int {
	environment := client.Environment{
		Input: os.Stdin, Output: os.Stdout, Errors: os.Stderr, Variable: os.Getenv, Root: os.Geteuid() == 0,
		Abandon: os.Exit,
	}

	program := filepath.Base(os.Args[0])
	if !slices.Contains(movedlist.Names, program) {
		return cli.Main(ctx, takeArguments(), environment)
	}

	replace := func(path string, arguments []string) error { return syscall.Exec(path, arguments, os.Environ()) }
	return link.Main(ctx, program, os.Args[1:], environment, link.Programs{Colloid: cli.Main, Exec: replace})
}

// setHome gives a process without HOME, such as a systemd service, that of its account. The operator's key is there.
func setHome() {
	if os.Getenv("HOME") != "" || runtime.GOOS == "windows" {
		return
	}
	if account, err := user.LookupId(strconv.Itoa(os.Geteuid())); err == nil {
		_ = os.Setenv("HOME", account.HomeDir) // fails only for an invalid name
	}
}
