package host

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"

	"colloid.net/cli/client"
	"colloid.net/cli/client/relay"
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

	arguments := append([]string{path}, serverArguments(command, socket, self)...)
	return exit.Errorf(exit.Failed, "start %s: %w", path, unix.Exec(path, arguments, os.Environ()))
}

func serverArguments(command *cobra.Command, socket, cli string) []string {
	arguments := []string{"--mode", command.Name(), "--socket", socket, "--cli", cli}
	command.LocalFlags().VisitAll(func(f *pflag.Flag) {
		if f.Name != "help" {
			arguments = append(arguments, "--"+f.Name+"="+f.Value.String())
		}
	})
	return arguments
}

// remoteConsole runs consoled on this machine for a remote cluster. It reads the state through a socket that this process
// serves, while its commands log in by themselves, and so distrust the cell like any remote command.
func remoteConsole(a *client.App, command *cobra.Command) error {
	path, err := launcher.FindBinary("consoled", a.Variable)
	if err != nil {
		return forwardConsole(a, command)
	}
	if _, err := a.FindAPI(); err != nil {
		return err
	}

	self, err := os.Executable()
	if err != nil {
		return exit.Errorf(exit.Failed, "%w", err)
	}

	directory, err := os.MkdirTemp("", "colloid-console-")
	if err != nil {
		return exit.Errorf(exit.Failed, "%w", err)
	}
	a.AtExit(func() { _ = os.RemoveAll(directory) })

	socket := filepath.Join(directory, "api.sock")
	arguments := append(serverArguments(command, socket, self), "--cluster-flag="+clusterFlag(a))
	listener, err := relay.ServeAPI(socket, a.FindAPI)
	if err != nil {
		return exit.Errorf(exit.Failed, "%w", err)
	}
	defer listener.Close()

	// In a group of its own, it gets no Ctrl-C, and so never exits before this process knows why.
	server := exec.CommandContext(command.Context(), path, arguments...)
	server.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGTERM}
	server.Stdout, server.Stderr = a.Out.To, a.Errors
	a.Watches.Store(true)

	if err := server.Run(); err != nil && command.Context().Err() == nil {
		return exit.Errorf(exit.Failed, "consoled: %w", err)
	}
	return nil
}

// clusterFlag returns the flag that selects the same remote cluster, even after the current context has changed.
func clusterFlag(a *client.App) string {
	target, _ := a.Target()
	if target.Name != "" {
		return "--context=" + target.Name
	}

	var cells []string
	for _, destination := range target.Cells {
		cells = append(cells, destination.String())
	}
	return "--ssh=" + strings.Join(cells, ",")
}

// startConsole runs a read-only console on a free loopback port until ctx is done or this process exits, and returns its URL.
func startConsole(ctx context.Context, a *client.App) (string, error) {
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
		"--read-only")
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
