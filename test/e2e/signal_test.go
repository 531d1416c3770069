package e2e

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
)

// Signals reach a command whose input is blocked, and a second termination signal disconnects. Clients notice
// when a remote daemon dies.
func TestExecSignalsAndDaemonRestarts(t *testing.T) {
	testenv.Full(t)
	testenv.Needs(t, testenv.Containers)
	t.Parallel()
	line := operatorKey(t, "anna")
	f := startWith(t, cluster.Options{Cells: 2, PolicyLines: "exec hello\n" + line})
	f.run(f.Cells[0], 0, "apply", "-f", f.config(1, ""))
	f.answers(f.Cells[0], 1)
	holders, others := f.holders()
	from, host := others[0], holders[0]

	stuffed := func(words ...string) *command { // its input exceeds all buffers
		c := f.background(from, append([]string{"exec", "-i", "hello/0", "--"}, words...)...)
		f.waitSeen(c, "up", 1)
		go func() {
			for block := make([]byte, 1<<20); ; {
				if _, err := c.input.Write(block); err != nil {
					return
				}
			}
		}()

		time.Sleep(time.Second)
		return c
	}

	c := stuffed("sh", "-c", "echo up; exec sleep 777")
	c.Process.Signal(os.Interrupt)
	f.ends(c, 130, "")
	c = stuffed("sh", "-c", "trap '' TERM; echo up; exec sleep 778")
	go insist(c.Process, syscall.SIGTERM)
	f.ends(c, 255, "interrupted")

	for _, signal := range []syscall.Signal{syscall.SIGUSR1, syscall.SIGUSR2, syscall.SIGALRM, syscall.SIGWINCH, 35} {
		c := f.background(from, "exec", "hello/0", "--", "sh", "-c",
			fmt.Sprintf("trap 'exit 77' %d; echo up; while sleep 0.05; do :; done", signal))
		f.waitSeen(c, "up", 1)
		c.Process.Signal(signal)
		f.ends(c, 77, "")
	}

	f.run(from, 0, "exec", "hello/0", "--", "sh", "-c", "head -c 1000000 /dev/zero > zeros")
	f.endsUnread(from, syscall.SIGINT, 255, "exec", "hello/0", "--", "yes")
	f.endsUnread(from, syscall.SIGTERM, 130, "cp", "hello/0:zeros", "/dev/stdout")

	// Kill the remote daemon during a copy, an exec and a log stream.
	large := filepath.Join(t.TempDir(), "large")
	randomFile(t, large, 128<<20)
	for range 2 {
		before := received(host)
		c := f.background(from, "cp", large, "hello/0:large")
		f.waitReceived(c, host, before+4<<20)
		c.Process.Signal(syscall.SIGSTOP) // the copy must not finish first
		if _, err := host.KillProgram("meshd"); err != nil {
			t.Fatal(err)
		}

		c.Process.Signal(syscall.SIGCONT)
		f.ends(c, 255, "hello/0: ")
		f.answers(from, 1)
	}

	c = f.background(from, "exec", "hello/0", "--", "sh", "-c", "echo up; exec sleep 779")
	f.waitSeen(c, "up", 1)
	if _, err := host.KillProgram("meshd"); err != nil {
		t.Fatal(err)
	}

	f.ends(c, 255, "its daemon was restarted")
	f.answers(from, 1)
}

// insist signals a process until it exits. Two signals may not be enough, because pending signals are merged.
func insist(process *os.Process, signal syscall.Signal) {
	for process.Signal(signal) == nil {
		time.Sleep(500 * time.Millisecond)
	}
}

// endsUnread checks that repeated signals stop a command that is blocked on a full output pipe.
func (f *fixture) endsUnread(from *cluster.Cell, signal syscall.Signal, exit int, arguments ...string) {
	f.t.Helper()
	read, write, err := os.Pipe()
	if err != nil {
		f.t.Fatal(err)
	}
	defer read.Close()

	c := from.CLI(f.t.Context(), arguments...)
	c.Stdout, c.Stderr = write, write
	err = c.Start()
	write.Close()
	if err != nil {
		f.t.Fatal(err)
	}

	done := make(chan error, 1)
	go func() { done <- c.Wait() }()
	if _, err := read.Read(make([]byte, 1)); err != nil { // by now it has installed its signal handlers
		f.t.Fatal(err)
	}

	time.Sleep(time.Second) // let the pipe fill
	go insist(c.Process, signal)
	select {
	case <-done:
		if c.ProcessState.ExitCode() != exit {
			f.t.Errorf("%q after two of %v: %v, expected %d", arguments, signal, c.ProcessState, exit)
		}
	case <-time.After(waitTimeout):
		c.Process.Kill()
		f.t.Errorf("%q ignores repeated %v", arguments, signal)
	}
}

// Forty log followers from one user do not lock out other commands. Excess ones exit with status 1.
// Covers: F136.
func TestFollowersLeaveRoomForCommands(t *testing.T) {
	testenv.Full(t)
	testenv.Needs(t, testenv.Containers)
	t.Parallel()
	line := operatorKey(t, "anna")
	const readers, user = 61001, 61003

	groups := filepath.Join(t.TempDir(), "group")
	if err := os.WriteFile(groups, []byte(fmt.Sprintf("root:x:0:\ncolloid:x:%d:\n", readers)), 0o644); err != nil {
		t.Fatal(err)
	}

	f := startWith(t, cluster.Options{Cells: 1, PolicyLines: "exec hello\n" + line, GroupFile: groups})
	cell := f.Cells[0]
	f.run(cell, 0, "apply", "-f", f.config(1, ""))
	f.answers(cell, 1)
	var followers []*command

	for range 40 {
		reader := &syscall.Credential{Uid: user, Gid: user, Groups: []uint32{readers}}
		followers = append(followers, f.backgroundAs(reader, cell, "logs", "-f", "hello"))
	}

	f.wait("some to be refused, and the others to follow", func(context.Context) error {
		ended := 0
		for _, c := range followers {
			if text := c.seen(); strings.Contains(text, "close one") {
				ended++
			}
		}

		if ended != 40-32 {
			return fmt.Errorf("%d were refused", ended)
		}

		return nil
	})

	f.run(cell, 0, "status")
	f.run(cell, 0, "exec", "hello/0", "--", "true")
	for _, c := range followers {
		c.Process.Kill()
	}

	// Exec sessions are limited too, and the first one over the limit reports the reason.
	for open := range 100 {
		c := f.background(cell, "exec", "hello/0", "--", "sh", "-c", "echo up; exec sleep 777")
		if f.waitSeen(c, "\n", 1); c.seen() != "up\n" {
			if f.ends(c, 1, "close one"); open < 40 {
				t.Errorf("only %d sessions were accepted", open)
			}
			return
		}
	}

	t.Error("100 sessions were accepted")
}
