package cli_test

import (
	"io"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/test/clitest"
)

// fullDevice returns a real device on which every write fails with ENOSPC.
func fullDevice(t *testing.T) *os.File {
	t.Helper()
	file, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	if err != nil {
		t.Skipf("needs /dev/full: %v", err)
	}
	t.Cleanup(func() { file.Close() })
	return file
}

// Ignoring a write error would make `export >file` lose data silently.
func TestOutputErrorFailsCommand(t *testing.T) {
	full := fullDevice(t)
	for _, arguments := range []string{"cluster export", "get spread.web", "version", "apply --dry-run -f -", "apply -f -", "status", "status -o json",
		"status --metrics", "status --watch", "cells", "cells -o json", "explain spread.web", "completion bash", "help",
		"--help", "--version", "exit-codes", "cluster lock", "connect host", "get spread.web -o json", "top --help", "cells leave"} {
		t.Run(arguments, func(t *testing.T) {
			d := clitest.New(t)
			d.Status = d.SampleStatus()
			d.Hold(clitest.Web2)
			done := make(chan clitest.Result, 1)
			go func() { done <- runInto(d, full, strings.Fields(arguments)...) }()

			select {
			case r := <-done:
				if r.Exit != exit.Failed || strings.Count(r.Errors, "colloid: standard output: no space left on device\n") != 1 ||
					strings.Contains(r.Errors, "see colloid help") {
					t.Errorf("exit %d, %q", r.Exit, r.Errors)
				}
			case <-time.After(10 * time.Second):
				t.Error("does not end")
			}
		})
	}
}

func TestBrokenPipeExitsQuietly(t *testing.T) {
	d := clitest.New(t)
	d.Hold(clitest.Web2)
	read, write, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}

	read.Close()
	defer write.Close()

	if r := runInto(d, write, "cluster", "export"); r.Exit != exit.Failed || r.Errors != "" {
		t.Errorf("exit %d, %q", r.Exit, r.Errors)
	}
}

// An empty argument usually comes from an unset shell variable and must not select the working directory.
func TestEmptyArgumentsAreRefused(t *testing.T) {
	d := clitest.New(t)
	d.Hold(clitest.Web2)
	for _, arguments := range [][]string{{"cp", "", "web/0:x"}, {"cp", "web/0:x", ""}, {"get", ""}, {"explain", ""}, {"logs", ""},
		{"top", ""}, {"cells", "drain", ""}, {"cells", "uncordon", ""}, {"cells", "forget", ""}, {"delete", ""}, {"cluster", "export", ""}, {"connect", ""},
		{"rollback", ""}, {"releases", ""}, {"releases", "status", ""}, {"wasm", "invoke", ""}, {"image", "pull", ""}, {"image", "rm", ""},
		{"resolve", "", "--take", "1"}, {"exec", "", "--", "sh"}, {"exec", "web/0", "--", ""}, {"apply", "-f", ""},
		{"logs", "web", "--since", ""}, {"apply", "-f", "-", "--set", ""}, {"--socket", "", "status"}, {"apply", "--dry-run", "-f", ""},
		{"delete", "spread.web", ""}} {
		if _, errors, code := d.Words(arguments...); code != exit.Usage || errors == "" {
			t.Errorf("%q: exit %d, %q", arguments, code, errors)
		}
	}

	unexpected := func(request string) bool { return !strings.Contains(request, "roster") } // precedes any change
	if slices.ContainsFunc(d.Commands(), unexpected) || d.Writes != 0 {
		t.Errorf("the daemon received unexpected requests: %q", d.Commands())
	}
}

// runInto runs a command whose standard output is a writer.
func runInto(d *clitest.Cluster, output io.Writer, arguments ...string) clitest.Result {
	var errors strings.Builder
	code := d.Main(client.Environment{Input: strings.NewReader(clitest.Web2), Output: output, Errors: &errors}, nil, arguments...)
	return clitest.Result{Exit: code, Errors: errors.String()}
}
