package e2e

import (
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
	"golang.org/x/sys/unix"
)

func TestRootDebugsRunningDaemons(t *testing.T) {
	testenv.Full(t)
	testenv.Needs(t, testenv.OtherUsers)
	t.Parallel()
	f := startWith(t, cluster.Options{
		Cells: 1, Loopback: true, Helpers: []string{"notifyd"},
		HelperPolicies: map[string]string{"notifyd": "webhook json http://127.0.0.1:1/\n"},
	})
	cell := f.Cells[0]

	for _, daemon := range []string{"meshd", "runnerd", "volumed", "notifyd"} {
		var stacks string
		f.wait("the stacks of "+daemon, func(ctx context.Context) (err error) {
			stacks, err = cell.Command(ctx, "cells", "profile", daemon, "goroutines", "-")
			return err
		})
		if !strings.Contains(stacks, "cmd/"+daemon+"/main.go") {
			t.Errorf("these are not the stacks of %s:\n%s", daemon, stacks)
		}

		directory := t.TempDir()
		f.run(cell, 0, "cells", "profile", daemon, "cpu", directory+"/cpu", "--duration", "100ms")
		f.run(cell, 0, "cells", "profile", daemon, "heap", directory+"/heap")
		checkProfile(t, directory+"/cpu", "nanoseconds")
		checkProfile(t, directory+"/heap", "inuse_space")

		if answersItsOwner(t, filepath.Join(cell.Directory, daemon, "debug.sock")) {
			t.Errorf("%s answered a user other than root", daemon)
		}
	}

	const message = "received a command from meshd"
	if strings.Contains(cell.LogTail(1<<20), message) {
		t.Fatal("debug messages are on by default")
	}

	// A new meshd sends its commands again.
	f.run(cell, 0, "cells", "log-level", "runnerd", "debug")
	if _, err := cell.KillProgram("meshd"); err != nil {
		t.Fatal(err)
	}
	f.wait("a debug message", func(context.Context) error {
		if !strings.Contains(cell.LogTail(1<<20), message) {
			return errors.New("none in the log")
		}
		return nil
	})

	if err := cell.WaitActive(t.Context(), time.Minute); err != nil {
		t.Fatal(err)
	}
	f.run(cell, 0, "cells", "log-level", "meshd", "info")
}

func checkProfile(t *testing.T, path, sampleType string) {
	t.Helper()
	compressed, _ := os.ReadFile(path)
	reader, err := gzip.NewReader(bytes.NewReader(compressed))
	if err != nil {
		t.Fatalf("%s: %v", path, err)
	}

	profile, err := io.ReadAll(reader)
	if err != nil || !bytes.Contains(profile, []byte(sampleType)) {
		t.Errorf("%s is not a profile of %s: %v", path, sampleType, err)
	}
}

// answersItsOwner sends a request as the user who owns a socket and so gets past its mode, unless that is root.
func answersItsOwner(t *testing.T, socket string) bool {
	t.Helper()
	var stat unix.Stat_t
	if err := unix.Stat(socket, &stat); err != nil {
		t.Fatal(err)
	}
	if stat.Uid == 0 {
		return false
	}

	// A raw system call changes the user of this thread only.
	const unchanged = ^uintptr(0)
	runtime.LockOSThread()
	syscall.RawSyscall(unix.SYS_SETRESUID, unchanged, uintptr(stat.Uid), unchanged)
	conn, err := net.Dial("unix", socket)
	syscall.RawSyscall(unix.SYS_SETRESUID, unchanged, 0, unchanged)
	runtime.UnlockOSThread()
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	fmt.Fprintln(conn, `{"Profile": "goroutines"}`)
	answer, _ := io.ReadAll(conn)
	return len(answer) > 0
}
