package host

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/host/launcher"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"golang.org/x/sys/unix"
)

// execServer replaces this process with consoled.
func execServer(a *client.App, command *cobra.Command) error {
	// With --socket, a service can start while meshd is down.
	socket := client.PlainPath(a.Socket)
	if a.Socket == "" {
		if err := a.With(func(s *client.Session) error { socket = s.Path; return nil }); err != nil {
			return err
		}
	}

	self, err := os.Executable()
	if err != nil {
		return exit.Errorf(exit.Failed, "%w", err)
	}

	path, err := launcher.FindBinary("consoled", a.Variable)
	if err != nil {
		return exit.Errorf(exit.Failed, "%w", err)
	}

	arguments := []string{path, "--mode", command.Name(), "--socket", socket, "--cli", self}
	command.LocalFlags().VisitAll(func(f *pflag.Flag) {
		if f.Name != "help" {
			arguments = append(arguments, "--"+f.Name+"="+f.Value.String())
		}
	})

	return exit.Errorf(exit.Failed, "start %s: %w", path, unix.Exec(path, arguments, os.Environ()))
}

// startConsole runs the console on a free loopback port until ctx is done or this process exits, and returns its URL.
func startConsole(ctx context.Context, a *client.App, readOnly bool) (string, error) {
	self, err := os.Executable()
	if err != nil {
		return "", err
	}

	var socket string
	if err := a.With(func(s *client.Session) error { socket = s.Path; return nil }); err != nil {
		return "", err
	}

	// Starting it through "colloid console" could lose the parent-death signal, which belongs to one thread.
	path, err := launcher.FindBinary("consoled", a.Variable)
	if err != nil {
		return "", err
	}

	command := exec.CommandContext(ctx, path, "--mode=console", "--socket", socket, "--cli", self, "--listen=127.0.0.1:0",
		fmt.Sprint("--read-only=", readOnly))
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
	var messages bytes.Buffer
	command.Stderr = &messages

	output, err := command.StdoutPipe()
	if err == nil {
		err = command.Start()
	}
	if err != nil {
		return "", err
	}

	url, err := bufio.NewReader(output).ReadString('\n')
	if err != nil {
		_ = command.Wait() // the messages give the cause
		return "", fmt.Errorf("start the console: %s", strings.TrimSpace(messages.String()))
	}

	return strings.TrimSpace(url), nil
}
