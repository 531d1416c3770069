package client

import (
	"errors"
	"os"
	"strings"
	"testing"
	"time"

	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/internal/testenv"
	"golang.org/x/sys/unix"
)

func TestBrokenPipeStopsIdleCommand(t *testing.T) {
	testenv.Full(t)
	read, write, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer write.Close()

	o := output.NewWriter(write)
	ctx, stop := o.While(t.Context())
	defer stop()

	select {
	case <-ctx.Done():
		t.Fatal("cancelled while the pipe is open")
	case <-time.After(output.ReaderPollInterval + 200*time.Millisecond):
	}

	read.Close()
	select {
	case <-ctx.Done():
	case <-time.After(5 * time.Second):
		t.Fatal("not cancelled after the pipe closed")
	}

	var text strings.Builder
	if code := exit.Report(&text, CheckOutput(o, nil)); code != exit.Failed || text.String() != "" {
		t.Errorf("exit %d, %q", code, text.String())
	}
}

// The command's error and the output error are each reported once.
func TestOutputErrorsHideNoOtherError(t *testing.T) {
	o := output.NewWriter(failingWriter{})
	_, err := o.Write([]byte("x"))
	if !errors.Is(err, unix.EIO) {
		t.Fatal(err)
	}

	var text strings.Builder
	if code := exit.Report(&text, CheckOutput(o, exit.Errorf(exit.Conflict, "changed"))); code != exit.Failed ||
		text.String() != "colloid: changed\ncolloid: standard output: input/output error\n" {
		t.Errorf("exit %d, %q", code, text.String())
	}

	text.Reset()
	if exit.Report(&text, CheckOutput(o, exit.Errorf(exit.Failed, "write: %w", err))); text.String() != "colloid: standard output: input/output error\n" {
		t.Errorf("%q", text.String())
	}
}

type failingWriter struct{}

func (failingWriter) Write([]byte) (int, error) { return 0, unix.EIO }
