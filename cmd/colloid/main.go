// Command colloid is the Colloid CLI. Without arguments, it runs this machine's cell.
package main

import (
	"context"
	"os"
	"os/signal"
	"syscall"

	"colloid.net/cli"
	"colloid.net/cli/client"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	code := cli.Main(ctx, takeArguments(), client.Environment{
		Input: os.Stdin, Output: os.Stdout, Errors: os.Stderr, Variable: os.Getenv, Root: os.Geteuid() == 0,
		Abandon: os.Exit,
	})
	stop()
	os.Exit(code)
}
