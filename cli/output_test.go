package cli

import (
	"context"
	"io"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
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

func (d *fakeDaemon) into(output io.Writer, arguments ...string) result {
	d.synchronize()
	defer d.synchronize()
	var errors strings.Builder
	code := Main(context.Background(), arguments, client.Environment{
		Input: strings.NewReader(web2), Output: output, Errors: &errors,
		Variable: func(name string) string { return map[string]string{"COLLOID_SOCKET": d.path}[name] },
	})
	return result{exit: code, errors: errors.String()}
}

// Ignoring a write error would make `export >file` lose data silently.
func TestOutputErrorFailsCommand(t *testing.T) {
	full := fullDevice(t)
	for _, arguments := range []string{"cluster export", "get spread.web", "version", "diff -f -", "apply -f -", "status", "status -o json",
		"status --metrics", "status --watch", "cells", "cells -o json", "explain spread.web", "completion bash", "help",
		"--help", "--version", "exit-codes", "cluster lock", "connect host", "get spread.web -o json", "top --help", "cells leave"} {
		t.Run(arguments, func(t *testing.T) {
			d := newFake(t)
			d.status = sampleStatus(d)
			d.hold(web2)
			done := make(chan result, 1)
			go func() { done <- d.into(full, strings.Fields(arguments)...) }()

			select {
			case r := <-done:
				if r.exit != exit.Failed || strings.Count(r.errors, "colloid: standard output: no space left on device\n") != 1 ||
					strings.Contains(r.errors, "see colloid help") {
					t.Errorf("exit %d, %q", r.exit, r.errors)
				}
			case <-time.After(10 * time.Second):
				t.Error("does not end")
			}
		})
	}
}

func TestBrokenPipeExitsQuietly(t *testing.T) {
	d := newFake(t)
	d.hold(web2)
	read, write, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}

	read.Close()
	defer write.Close()

	if r := d.into(write, "cluster", "export"); r.exit != exit.Failed || r.errors != "" {
		t.Errorf("exit %d, %q", r.exit, r.errors)
	}
}

// An empty argument usually comes from an unset shell variable and must not select the working directory.
func TestEmptyArgumentsAreRefused(t *testing.T) {
	d := newFake(t)
	d.hold(web2)
	for _, arguments := range [][]string{{"cp", "", "web/0:x"}, {"cp", "web/0:x", ""}, {"get", ""}, {"explain", ""}, {"logs", ""},
		{"top", ""}, {"cells", "drain", ""}, {"cells", "uncordon", ""}, {"cells", "forget", ""}, {"delete", ""}, {"cluster", "export", ""}, {"connect", ""},
		{"rollback", ""}, {"releases", ""}, {"releases", "status", ""}, {"wasm", "invoke", ""}, {"image", "pull", ""}, {"image", "rm", ""},
		{"resolve", "", "--take", "1"}, {"exec", "", "--", "sh"}, {"exec", "web/0", "--", ""}, {"apply", "-f", ""},
		{"logs", "web", "--since", ""}, {"apply", "-f", "-", "--set", ""}, {"--socket", "", "status"}, {"diff", "-f", ""},
		{"delete", "spread.web", ""}} {
		if _, errors, code := d.words(arguments...); code != exit.Usage || errors == "" {
			t.Errorf("%q: exit %d, %q", arguments, code, errors)
		}
	}

	unexpected := func(request string) bool { return !strings.Contains(request, "roster") } // precedes any change
	if slices.ContainsFunc(d.requests, unexpected) || d.writes != 0 {
		t.Errorf("the daemon received unexpected requests: %q", d.requests)
	}
}
