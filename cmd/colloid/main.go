// Command colloid is the Colloid CLI. Without arguments, it runs this machine's cell.
package main

import (
	"context"
	"os"
	"os/signal"
	"os/user"
	"runtime"
	"strconv"
	"syscall"

	"colloid.net/cli"
	"colloid.net/cli/client"
)

func main() {
	setHome()
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	code := cli.Main(ctx, takeArguments(), client.Environment{
		Input: os.Stdin, Output: os.Stdout, Errors: os.Stderr, Variable: os.Getenv, Root: os.Geteuid() == 0,
		Abandon: os.Exit,
	})
	stop()
	os.Exit(code)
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
