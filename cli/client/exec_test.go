package client

import (
	"net"
	"strings"
	"testing"
	"time"

	"colloid.net/cli/exit"
	"colloid.net/ipc/api"
	"colloid.net/ipc/attach"
	"golang.org/x/sys/unix"
)

// The daemon's reason is reported even if a failed write detects the rejection first.
func TestRejectedConnectionReportsReason(t *testing.T) {
	path := t.TempDir() + "/s"
	listener, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()

	closed := make(chan struct{})
	go func() {
		defer close(closed)
		if connection, err := listener.Accept(); err == nil {
			_, _ = connection.Write(api.AppendError(nil, api.ErrorBusy, "160 clients are already connected: close one"))
			connection.Close()
		}
	}()

	s := &Session{Dialer: api.SocketDialer(path)}
	streams, err := DialStreams(s)
	if err != nil {
		t.Fatal(err)
	}
	defer streams.Close()

	<-closed
	_, err = streams.Open(api.StreamExec, 1, "spread.web", nil, &attach.Request{Key: "spread.web", Arguments: []string{"sh"}})
	var text strings.Builder
	if code := exit.Report(&text, s.Explain("web/0", err)); code != exit.Failed || !strings.Contains(text.String(), "close one") {
		t.Errorf("exit %d, %q", code, text.String())
	}

	// The write fails before the reason is read.
	late := &Multiplexer{over: make(chan struct{})}
	go func() {
		time.Sleep(50 * time.Millisecond)
		late.Broken = &api.ReplyError{Errno: api.ErrorBusy, Text: "close one"}
		close(late.over)
	}()
	if err := late.reason(unix.EPIPE); err == nil || err.Error() != "close one" {
		t.Errorf("%v", err)
	}
}

// The error must not suggest chmod for a device or directory.
func TestOperatorKeyIsAFile(t *testing.T) {
	for _, path := range []string{"/dev/null", t.TempDir()} {
		a := &App{Variable: func(name string) string {
			return map[string]string{EnvironmentOperatorKey: path}[name]
		}}
		if _, err := OperatorKey(a); err == nil || !strings.Contains(err.Error(), "not a regular file") ||
			strings.Contains(err.Error(), "chmod") {
			t.Errorf("%s: %v", path, err)
		}
	}
}
