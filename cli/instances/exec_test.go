package instances

import (
	"archive/tar"
	"bytes"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/ipc/api"
	"colloid.net/ipc/attach"
	"colloid.net/ipc/attach/tree"
	"golang.org/x/sys/unix"
)

// Input is limited to a small initial window, then to the host's window.
func TestInputRespectsHostWindow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newInputWindow()
		if n := a.take(attach.InputFirst + 1000); n != attach.InputFirst {
			t.Fatalf("%d bytes at first", n)
		}

		taken := make(chan int)
		go func() { taken <- a.take(5000) }()
		select {
		case n := <-taken:
			t.Fatalf("%d bytes more", n)
		case <-time.After(time.Minute):
		}

		a.raise(attach.InputFirst + 300)
		if n := <-taken; n != 300 {
			t.Fatalf("%d bytes within the limit", n)
		}

		go func() { taken <- a.take(5000) }()
		select {
		case n := <-taken:
			t.Fatalf("%d bytes beyond the limit", n)
		case <-time.After(time.Minute):
		}

		a.raise(1 << 20)
		if n := <-taken; n != 5000 {
			t.Fatalf("%d bytes", n)
		}
	})
}

func TestForwardedSignals(t *testing.T) {
	list := passed()
	for _, signal := range []os.Signal{unix.SIGINT, unix.SIGTERM, unix.SIGHUP, unix.SIGQUIT, unix.SIGUSR1, unix.SIGUSR2, unix.SIGWINCH,
		unix.SIGALRM, syscall.Signal(34), syscall.Signal(attach.SignalMax)} {
		if !slices.Contains(list, signal) {
			t.Errorf("%v is missing", signal)
		}
	}

	for _, signal := range []os.Signal{unix.SIGKILL, unix.SIGSTOP, unix.SIGCHLD, unix.SIGPIPE, unix.SIGURG, unix.SIGSEGV, unix.SIGTSTP,
		unix.SIGCONT, unix.SIGTTOU, syscall.Signal(32), syscall.Signal(33)} {
		if slices.Contains(list, signal) {
			t.Errorf("%v is passed on", signal)
		}
	}
}

// A rejected request and a lost connection have different exit statuses.
func TestRefusedIsNotLost(t *testing.T) {
	busy := &api.ReplyError{Errno: api.ErrorBusy, Text: "32 clients"}
	for _, c := range []struct {
		err      error
		accepted bool
		exit     int
	}{
		{busy, false, exit.Failed}, {busy, true, exitLost}, {io.EOF, false, exitLost}, {errors.New("x"), false, exitLost},
		{&api.ReplyError{Errno: api.ErrorTimeout}, false, exitLost}, {&api.ReplyError{Errno: api.ErrorPermission}, false, exit.Failed},
	} {
		if code := lostOrRefused(c.err, c.accepted); code != c.exit {
			t.Errorf("%v, %v: %d", c.err, c.accepted, code)
		}
	}
}

func TestCopyErrorsMentionPathOnce(t *testing.T) {
	for name, want := range map[string]string{"rnd": "the disk is full", "d/rnd": "write d/rnd: the disk is full"} {
		if got := withoutName(&tree.EntryError{Operation: "write", Name: name, Err: errors.New("the disk is full")}, "rnd"); got != want {
			t.Errorf("the error for %s becomes %q", name, got)
		}
	}
}

// A file behind /dev/stdout may have other writers, so it must be written to, not replaced.
func TestCopyIntoOwnDescriptors(t *testing.T) {
	path := t.TempDir() + "/log"
	file, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR|os.O_APPEND, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()

	for _, directory := range []string{"/proc/self/fd/", "/dev/fd/"} {
		io.WriteString(file, "before ")
		var archive bytes.Buffer
		w := tar.NewWriter(&archive)
		w.WriteHeader(&tar.Header{Typeflag: tar.TypeReg, Name: "f", Size: 8, Mode: 0o644})
		io.WriteString(w, "content ")
		w.Close()

		to, err := openTarget(directory + strconv.Itoa(int(file.Fd())))
		if err != nil {
			t.Fatal(err)
		}
		if _, err := to.receive(&archive, "f", tree.ReceiverOwns); err != nil {
			t.Error(err)
		}

		to.close()
	}

	io.WriteString(file, "after")
	if text, err := os.ReadFile(path); string(text) != "before content before content after" {
		t.Errorf("%q, %v", text, err)
	}

	for name, want := range map[string]int{"/dev/stdin": 0, "/dev/stdout": 1, "/dev/stderr": 2, "/dev/fd/7": 7, "/dev/fd/x": -1,
		"/dev/fd/7/x": -1, "/dev/fd": -1, "stdout": -1, "/proc/self/fd/99999999999": -1} {
		if number, own := ownDescriptor(name); own != (want >= 0) || own && number != want {
			t.Errorf("%s: %d, %v", name, number, own)
		}
	}
}

// After a partial line a terminal needs two Ctrl-Ds to signal EOF. The host sends only one.
func TestTheEndOfInputReachesATerminal(t *testing.T) {
	for input, want := range map[string]string{"half": "half\x04", "line\n": "line\n", "": ""} {
		for _, terminal := range []bool{true, false} {
			local, server := net.Pipe()
			go func() {
				defer server.Close()
				x := &execution{
					app: &client.App{Input: strings.NewReader(input)}, inputWindow: newInputWindow(),
					request: &attach.Request{Terminal: terminal}, frames: attach.NewWriter(server),
				}
				x.passInput()
			}()

			var got []byte
			for reader := attach.NewReader(local); ; {
				kind, payload, err := reader.Next()
				if err != nil || kind == attach.KindInputEnd {
					break
				}
				got = append(got, payload...)
			}

			if expected := want; terminal && string(got) != expected || !terminal && string(got) != input {
				t.Errorf("%q, terminal %v: %q", input, terminal, got)
			}
		}
	}
}

// A cell must not choose which file of the target directory a copy replaces.
func TestCopyRefusesAnotherFileThanTheRequestedOne(t *testing.T) {
	home := t.TempDir()
	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	w.WriteHeader(&tar.Header{Typeflag: tar.TypeReg, Name: ".bashrc", Mode: 0o644})
	w.Close()

	to, err := openTarget(home)
	if err != nil {
		t.Fatal(err)
	}
	defer to.close()

	_, err = to.receive(&archive, "/var/log/app.log", tree.ReceiverOwns)
	if entries, _ := os.ReadDir(home); err == nil || len(entries) > 0 {
		t.Errorf("the copy created %v; error: %v", entries, err)
	}
}
