package api

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// listening returns a daemon that hands each connection to serve.
func listening(t *testing.T, serve func(connection *net.UnixConn)) (path string) {
	t.Helper()
	directory, err := os.MkdirTemp("", "uds")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(directory) })
	path = filepath.Join(directory, "socket")

	listener, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })

	go func() {
		for {
			connection, err := listener.Accept()
			if err != nil {
				return
			}
			go func() {
				defer connection.Close()
				serve(connection.(*net.UnixConn))
			}()
		}
	}()

	return path
}

func dialed(t *testing.T, path string, timeout time.Duration) *Client {
	t.Helper()
	c, err := Dial(path)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	c.Timeout = timeout
	return c
}

// The timeout covers the whole command, whether the daemon is silent, slow or not reading, and breaks the client
// permanently.
// Covers: F136.
func TestClientTimeout(t *testing.T) {
	for name, serve := range map[string]func(connection *net.UnixConn){
		"silent": func(connection *net.UnixConn) {
			_, _, _ = ReadFrame(connection, RequestMax, nil)
			_, _ = connection.Read(make([]byte, 1))
		},
		"slow": func(connection *net.UnixConn) {
			for _, b := range AppendReply(nil, make([]byte, 1000)) {
				if _, err := connection.Write([]byte{b}); err != nil {
					return
				}
				time.Sleep(10 * time.Millisecond)
			}
		},
		"full": func(connection *net.UnixConn) { time.Sleep(time.Second) },
	} {
		c := dialed(t, listening(t, serve), 100*time.Millisecond)
		if err := c.connection.(*net.UnixConn).SetWriteBuffer(4096); err != nil {
			t.Fatal(err) // the send buffer must be smaller than a request
		}

		began := time.Now()
		_, err := c.Do(CodeSet, make([]byte, RequestMax))
		took := time.Since(began)
		if err == nil || !strings.Contains(err.Error(), "does not answer") || took < 100*time.Millisecond || took > 5*time.Second {
			t.Errorf("%s: %v after %v", name, err, took)
		}

		broken := c.broken
		if _, err := c.Do(CodeGet, nil); err == nil || err != broken {
			t.Errorf("%s: the second request returned %v, want the saved error %v", name, err, broken)
		}
	}
}

func TestClientCloseInterruptsCommand(t *testing.T) {
	path := listening(t, func(connection *net.UnixConn) {
		for {
			if _, _, err := ReadFrame(connection, RequestMax, nil); err != nil {
				return
			}
		}
	})

	for range 20 {
		c := dialed(t, path, -1)
		failed := make(chan error, 1)
		go func() {
			_, err := c.Do(CodeGet, nil)
			failed <- err
		}()

		time.Sleep(time.Millisecond)
		if err := c.Close(); err != nil {
			t.Error(err)
		}

		select {
		case err := <-failed:
			if err == nil {
				t.Error("a command without a reply succeeded")
			}
		case <-time.After(10 * time.Second):
			t.Fatal("the command is still running")
		}

		if _, err := c.Do(CodeGet, nil); err == nil {
			t.Error("a command succeeded on a closed client")
		}
		if err := c.Close(); !errors.Is(err, net.ErrClosed) {
			t.Error(err)
		}
	}
}

func TestClientLongRepliesAndManyCommands(t *testing.T) {
	path := listening(t, func(connection *net.UnixConn) {
		for {
			_, payload, err := ReadFrame(connection, RequestMax, nil)
			if err != nil {
				return
			}
			if _, err := connection.Write(AppendReply(nil, append(make([]byte, 1<<20), payload...))); err != nil {
				return
			}
		}
	})

	c := dialed(t, path, 0)
	for _, request := range []string{"one", "two"} {
		reply, err := c.Do(CodeGet, []byte(request))
		if err != nil || string(reply[1<<20:]) != request {
			t.Fatalf("%d bytes, %v", len(reply), err)
		}
	}
}
