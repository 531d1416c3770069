package cli_test

import (
	"context"
	"io"
	"net"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/cli"
	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/internal/testenv"
	"colloid.net/test/clitest"
)

// Ctrl-C stops a command that is blocked on a pipe, a terminal or a hung daemon.
func TestInterruptStopsBlockedCommand(t *testing.T) {
	testenv.Full(t)
	directory := t.TempDir()
	pipe, deaf := filepath.Join(directory, "pipe"), filepath.Join(directory, "deaf.sock")
	if err := unix.Mkfifo(pipe, 0o600); err != nil {
		t.Fatal(err)
	}

	listener, err := net.Listen("unix", deaf) // connections stay in the backlog
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()

	for _, line := range []string{
		"apply -f " + pipe, "apply -f -", "apply --dry-run -f -", "delete -f " + pipe, "wasm invoke --stdin web", "status", "cluster export",
		"connect 192.0.2.1", "cluster lock", "cells drain a1",
	} {
		typed, never := io.Pipe()
		defer never.Close()

		ctx, interrupt := context.WithCancel(context.Background())
		time.AfterFunc(100*time.Millisecond, interrupt)
		var said clitest.SharedBuffer
		code := make(chan int, 1)

		go func() {
			cli.Main(ctx, append(strings.Fields(line), "--socket", deaf), client.Environment{
				Input: typed, Output: io.Discard, Errors: &said, Variable: func(string) string { return "" },
				Abandon: func(status int) { code <- status },
			})
		}()

		select {
		case status := <-code:
			if status != exit.Interrupted || !strings.HasPrefix(said.String(), "colloid: interrupted") {
				t.Errorf("%s: status %d, %q", line, status, said.String())
			}
		case <-time.After(5 * time.Second):
			t.Errorf("%s: still running 5 s after Ctrl-C", line)
		}
	}
}

func TestInterruptedWatchSucceeds(t *testing.T) {
	deaf := filepath.Join(t.TempDir(), "deaf.sock")
	listener, err := net.Listen("unix", deaf)
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()

	ctx, interrupt := context.WithCancel(context.Background())
	time.AfterFunc(100*time.Millisecond, interrupt)
	var said clitest.SharedBuffer
	code := make(chan int, 1)
	go cli.Main(ctx, []string{"status", "--watch", "--socket", deaf}, client.Environment{
		Output: io.Discard, Errors: &said, Variable: func(string) string { return "" },
		Abandon: func(status int) { code <- status },
	})
	if status := <-code; status != exit.OK || said.String() != "" {
		t.Errorf("status %d, %q", status, said.String())
	}
}
