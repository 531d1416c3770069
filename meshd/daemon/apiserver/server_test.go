package apiserver

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/ipc/invoke"
)

func TestRequestAndReply(t *testing.T) {
	path, _ := serve(t, nil)
	c := dial(t, path)
	for _, size := range []int{0, 1, api.RequestMax} {
		payload := bytes.Repeat([]byte{'x'}, size)
		reply, err := c.Do(api.CodeGet, payload)
		if err != nil || !bytes.Equal(reply, payload) {
			t.Errorf("%d bytes: %d came back, %v", size, len(reply), err)
		}
	}
}

func TestReplyKinds(t *testing.T) {
	large := bytes.Repeat([]byte("0123456789"), 500_000)
	path, _ := serve(t, func(o *Options) {
		o.Handle = func(_ context.Context, r Request) Response {
			switch r.Code {
			case api.CodeStatus:
				return Response{Payload: large}
			case api.CodeGet:
				return Response{Status: api.NotFound}
			case api.CodeSet:
				return Response{Status: api.Conflict, Payload: []byte(`{"key":"spread.web","entries":[{},{}]}`)}
			}

			return failure(api.ErrorNoSpace, "the disk is full: free some space")
		}
	})

	c := dial(t, path)
	if reply, err := c.Do(api.CodeStatus, nil); err != nil || !bytes.Equal(reply, large) {
		t.Errorf("a reply of %d bytes: %d arrived, %v", len(large), len(reply), err)
	}
	if _, err := c.Do(api.CodeGet, nil); !errors.Is(err, api.ErrNotFound) {
		t.Errorf("not found: %v", err)
	}

	var conflict *api.ConflictError
	_, err := c.Do(api.CodeSet, api.WriteRequest{Key: "spread.web"}.Append(nil))
	if !errors.As(err, &conflict) ||
		len(conflict.Entries.Entries) != 2 || conflict.Entries.Key != "spread.web" {
		t.Errorf("conflict: %v", err)
	}

	var reply *api.ReplyError
	if _, err := c.Do(api.CodePeers, nil); !errors.As(err, &reply) || reply.Errno != api.ErrorNoSpace {
		t.Errorf("error: %v", err)
	}
	if _, err := c.Do(api.Code(0x77), nil); !errors.As(err, &reply) || reply.Errno != api.ErrorInvalid {
		t.Errorf("unknown command: %v", err)
	}
}

// Pipelined requests are answered in order, even after the client closes its sending side.
// Covers: F136.
func TestPipelinedRepliesKeepTheirOrder(t *testing.T) {
	path, _ := serve(t, nil)
	c := dialRaw(t, path)
	var requests []byte
	for i := range 500 {
		requests = api.AppendFrame(requests, byte(api.CodeGet), []byte{byte(i >> 8), byte(i)})
	}

	go func() {
		c.Write(requests)
		c.(*net.UnixConn).CloseWrite()
	}()

	for i := range 500 {
		status, payload, err := api.ReadFrame(c, api.ReplyChunkMax, nil)
		if err != nil || api.ReplyStatus(status) != api.OK || !bytes.Equal(payload, []byte{byte(i >> 8), byte(i)}) {
			t.Fatalf("reply %d: status %d, %x, %v", i, status, payload, err)
		}
		if _, end, err := api.ReadFrame(c, api.ReplyChunkMax, nil); err != nil || len(end) != 0 {
			t.Fatalf("reply %d has no end: %x, %v", i, end, err)
		}
	}

	if _, err := c.Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("after the last reply: %v", err)
	}
}

// A partial request times out, whether the client stalls or trickles bytes.
// Covers: F136.
func TestSlowloris(t *testing.T) {
	path, j := serve(t, func(o *Options) { o.requestTimeout = 100 * time.Millisecond })
	for name, pause := range map[string]time.Duration{"silent": time.Hour, "trickling": 10 * time.Millisecond} {
		t.Run(name, func(t *testing.T) {
			c := dialRaw(t, path)
			stop := make(chan struct{})
			defer close(stop)

			go func() {
				request := api.AppendFrame(nil, byte(api.CodeGet), make([]byte, 1000))
				for i := range request {
					if _, err := c.Write(request[i : i+1]); err != nil {
						return
					}
					select {
					case <-stop:
						return
					case <-time.After(pause):
					}
				}
			}()

			start := time.Now()
			status, payload, err := api.ReadFrame(c, api.ReplyChunkMax, nil)
			if err != nil || api.ReplyStatus(status) != api.Error || !strings.Contains(string(payload), "in time") {
				t.Errorf("status %d, %q, %v", status, payload, err)
			}
			if _, err := io.Copy(io.Discard, c); err != nil && !strings.Contains(err.Error(), "reset") {
				t.Errorf("not disconnected: %v", err)
			}
			if took := time.Since(start); took > 3*time.Second {
				t.Errorf("it took %v", took)
			}
		})
	}

	if !strings.Contains(j.text(), "request too slowly") {
		t.Errorf("log: %s", j.text())
	}
}

// The request timeout does not apply to idle time between requests.
func TestIdleClientStays(t *testing.T) {
	path, _ := serve(t, func(o *Options) { o.requestTimeout = 20 * time.Millisecond })
	c := dial(t, path)
	for range 2 {
		if _, err := c.Do(api.CodeGet, []byte("x")); err != nil {
			t.Fatal(err)
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// A client that does not read its replies is disconnected, and its memory use is bounded.
// Covers: F136.
func TestSlowReaderIsDisconnected(t *testing.T) {
	path, j := serve(t, func(o *Options) {
		o.Handle = func(context.Context, Request) Response {
			return Response{Payload: make([]byte, 300<<10)}
		}
	})

	c := dialRaw(t, path)
	for range 20 {
		if err := api.WriteFrame(c, byte(api.CodeStatus), nil); err != nil {
			break
		}
	}

	testenv.Eventually(t, "disconnected", func() bool { return strings.Contains(j.text(), "not reading replies") })
	n, _ := io.Copy(io.Discard, c)
	if n > 2<<20 {
		t.Errorf("%d bytes were queued", n)
	}
}

// Covers: F136.
func TestSlowReaderOfOneReply(t *testing.T) {
	path, j := serve(t, func(o *Options) {
		o.requestTimeout = 100 * time.Millisecond
		o.Handle = func(context.Context, Request) Response { return Response{Payload: make([]byte, 5<<20)} }
	})
	c := dialRaw(t, path)
	api.WriteFrame(c, byte(api.CodeStatus), nil)
	testenv.Eventually(t, "disconnected", func() bool { return strings.Contains(j.text(), "not reading a reply") })
}

// Covers: F136.
func TestRequestIsBounded(t *testing.T) {
	path, _ := serve(t, nil)
	c := dialRaw(t, path)
	c.Write([]byte{byte(api.CodeGet), 0xff, 0xff, 0xff}) // 16 MiB announced
	status, payload, err := api.ReadFrame(c, api.ReplyChunkMax, nil)
	if err != nil || api.ReplyStatus(status) != api.Error || !strings.Contains(string(payload), "65536") {
		t.Errorf("status %d, %q, %v", status, payload, err)
	}
}

// A client over the limit is rejected unless an idle one can be evicted.
// Covers: F136.
func TestClientsAreBounded(t *testing.T) {
	path, j := serve(t, nil)
	for range api.ClientsMax {
		if _, err := dial(t, path).Do(api.CodeHello, nil); err != nil {
			t.Fatal(err)
		}
	}

	var reply *api.ReplyError
	if _, err := dial(t, path).Do(api.CodeHello, nil); !errors.As(err, &reply) || reply.Errno != api.ErrorBusy {
		t.Errorf("client %d: %v", api.ClientsMax+1, err)
	}
	if !strings.Contains(j.text(), fmt.Sprint(api.ClientsMax, " clients")) {
		t.Errorf("log: %s", j.text())
	}
}

// Covers: F136.
func TestIdleClientsAreEvicted(t *testing.T) {
	path, _ := serve(t, func(o *Options) { o.requestTimeout = 50 * time.Millisecond })
	busy := dialRaw(t, path)
	api.WriteFrame(busy, byte(api.CodeLeave), []byte{0, 1})
	for range api.ClientsMax - 1 {
		dialRaw(t, path)
	}

	time.Sleep(100 * time.Millisecond)
	if _, err := dial(t, path).Do(api.CodeHello, nil); err != nil {
		t.Errorf("idle clients were not evicted: %v", err)
	}

	busy.SetReadDeadline(time.Now().Add(50 * time.Millisecond))
	if _, err := busy.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("the busy client: %v", err)
	}
}

func TestCloseCancelsRunningRequests(t *testing.T) {
	entered := make(chan struct{})
	path, _ := serve(t, func(o *Options) {
		o.Handle = func(ctx context.Context, r Request) Response { close(entered); return echo(ctx, r) }
	})
	c := dial(t, path)
	go c.Do(api.CodeLeave, []byte{0, 1})
	<-entered
}

// Each write is logged with its user, but without values or join tokens.
// Covers: F135.
func TestChangesAreLogged(t *testing.T) {
	path, j := serve(t, nil)
	c := dial(t, path)
	c.Do(api.CodeSet, api.WriteRequest{Key: "spread.web", Value: []byte("SECRET")}.Append(nil))
	c.Do(api.CodeDelete, api.WriteRequest{Key: "spread.old\n"}.Append(nil))
	c.Do(api.CodeConnect, append([]byte{0}, "127.0.0.1#SECRET"...))
	c.Do(api.CodeGet, []byte("spread.web"))
	c.Do(api.CodeNoteEdits, []byte("{}"))

	text := j.text()
	for _, want := range []string{
		`: set "spread.web"`, `: delete "spread.old\n"`, ": connect to 127.0.0.1:12421",
	} {
		if !strings.Contains(text, want) {
			t.Errorf("%q is not in the log", want)
		}
	}

	if strings.Contains(text, "SECRET") || strings.Count(text, "\n") != 2 || strings.Count(text, "uid ") != 3 {
		t.Errorf("log:\n%s", text)
	}
}

func TestConnectIsResolved(t *testing.T) {
	path, _ := serve(t, nil)
	c := dial(t, path)
	reply, err := c.Do(api.CodeConnect, append([]byte{1}, "[::1]:7#k-1"...))
	if want := `[[::1]:7] key="k-1" merge=true uid=`; err != nil || !strings.HasPrefix(string(reply), want) {
		t.Errorf("%q, %v", reply, err)
	}

	for _, payload := range []string{"", "\x04127.0.0.1", "\x00", "\x00a b", "\x00h:0"} {
		var reply *api.ReplyError
		_, err := c.Do(api.CodeConnect, []byte(payload))
		if !errors.As(err, &reply) || reply.Errno != api.ErrorInvalid {
			t.Errorf("%q: %v", payload, err)
		}
	}
}

// Covers: F135.
func TestSocketIsForTheGroupOnly(t *testing.T) {
	path, _ := serve(t, nil)
	for name, want := range map[string]os.FileMode{path: 0o660, filepath.Dir(path): 0o750} {
		info, err := os.Stat(name)
		if err != nil || info.Mode().Perm() != want {
			t.Errorf("%s: %v, %v, want %v", name, info.Mode(), err, want)
		}
	}
}

func TestListenErrors(t *testing.T) {
	path, _ := serve(t, nil)
	regular := filepath.Join(filepath.Dir(path), "file")
	os.WriteFile(regular, nil, 0o600)
	for socket, want := range map[string]string{
		path:                           "running",
		regular:                        "not a socket",
		"@abstract":                    "abstract",
		"\x00abstract":                 "abstract",
		"":                             "empty",
		"/" + strings.Repeat("x", 120): "121 bytes, but the kernel allows 107",
	} {
		s, err := Listen(Options{Path: socket, Handle: echo, ReadGroup: NoGroup})
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %q in it", socket, err, want)
		}
		if err == nil {
			s.Close()
		}
	}
}

func TestStaleSocketIsReplaced(t *testing.T) {
	directory := t.TempDir()
	path := filepath.Join(directory, "s")
	if api.CheckPath(path) != nil {
		t.Skip("temporary directory has a long name")
	}

	left, err := net.ListenUnix("unix", &net.UnixAddr{Name: path, Net: "unix"})
	if err != nil {
		t.Fatal(err)
	}

	left.SetUnlinkOnClose(false)
	left.Close()
	s, err := Listen(Options{Path: path, Handle: echo, ReadGroup: NoGroup})
	if err != nil {
		t.Fatal(err)
	}

	s.Close()
	if _, err := os.Lstat(path); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the socket stays after Close: %v", err)
	}
}

// Invocations are logged without their arguments, and are rate-limited.
// Covers: F135.
func TestInvocationsAreLogged(t *testing.T) {
	testenv.Full(t)
	path, j := serve(t, nil)
	client, err := api.Dial(path)
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()

	call := invoke.AppendCall(nil, "thumbs", &invoke.Invocation{Function: "make", Arguments: [][]byte{[]byte("secret")}})
	for range 500 {
		if _, err := client.Do(api.CodeWasmInvoke, call); err != nil {
			t.Fatal(err)
		}
	}

	time.Sleep(time.Second)
	if _, err := client.Do(api.CodeWasmInvoke, call); err != nil {
		t.Fatal(err)
	}

	text := j.text()
	lines := strings.Count(text, `invoke "make" of "thumbs"`)
	if lines < invokeLinesPerSecond || lines > 100 || strings.Contains(text, "secret") ||
		!strings.Contains(text, "earlier invocations were not logged") {
		t.Fatalf("%d lines:\n%s", lines, text)
	}
}
