package apiserver

import (
	"bytes"
	"net"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/ipc/unixsock"
	"golang.org/x/sys/unix"
)

// loop is a Handle that echoes, or blocks if stuck.
type loop struct {
	sink     Sink
	stuck    bool
	canceled chan struct{}
	once     sync.Once
}

func (l *loop) Write(p []byte) <-chan struct{} {
	taken := make(chan struct{}, 1)
	if !l.stuck {
		l.sink.Data(bytes.Clone(p))
		taken <- struct{}{}
	}
	return taken
}
func (l *loop) CloseWrite() { l.sink.Fin(); l.sink.Closed(0, "") }
func (l *loop) Cancel()     { l.once.Do(func() { close(l.canceled) }) }
func (l *loop) Resume()     {}

// pairOf returns both ends of a connection.
func pairOf(t *testing.T) (ours net.Conn, theirs *net.UnixConn) {
	t.Helper()
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}

	ends := [2]net.Conn{}
	for i, fd := range pair {
		file := os.NewFile(uintptr(fd), "pair")
		if ends[i], err = net.FileConn(file); err != nil {
			t.Fatal(err)
		}
		file.Close()
	}

	t.Cleanup(func() { ends[1].Close() })
	return ends[1], ends[0].(*net.UnixConn)
}

// streamServer returns a server that accepts all streams and ignores them.
func streamServer(t *testing.T) *Server {
	t.Helper()
	s, err := Listen(Options{Path: t.TempDir() + "/s", UID: 1, ReadGroup: NoGroup, WriteGroup: NoGroup, Handle: echo,
		OpenStream: func(_ api.StreamOpen, _ uint32, sink Sink) Handle {
			sink.Opened()
			return &loop{sink: sink, canceled: make(chan struct{})}
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	return s
}

// connected returns a client of the given level, as if it had been accepted.
func connected(t *testing.T, may level, stuck bool) (net.Conn, chan *loop) {
	t.Helper()
	ours, theirs := pairOf(t)
	opened := make(chan *loop, 100)

	s, err := Listen(Options{Path: t.TempDir() + "/s", ReadGroup: NoGroup, WriteGroup: NoGroup,
		OpenStream: func(_ api.StreamOpen, _ uint32, sink Sink) Handle {
			l := &loop{sink: sink, stuck: stuck, canceled: make(chan struct{})}
			opened <- l
			sink.Opened()
			return l
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	s.add(newClient(s, theirs, unixsock.Credentials{UID: 12345}, may))
	return ours, opened
}

func say(t *testing.T, c net.Conn, code api.Code, payload []byte) {
	t.Helper()
	if err := api.WriteFrame(c, byte(code), payload); err != nil {
		t.Fatal(err)
	}
}

func hear(t *testing.T, c net.Conn) (api.Code, []byte) {
	t.Helper()
	_ = c.SetReadDeadline(time.Now().Add(10 * time.Second))
	code, payload, err := api.ReadFrame(c, api.OutputQueueMax, nil)
	if err != nil {
		t.Fatal(err)
	}
	return api.Code(code), payload
}

// Readers may open log and metrics streams. Exec, copy, invoke and volume streams need write access.
// Covers: F135.
func TestStreamsNeedTheirLevel(t *testing.T) {
	c, _ := connected(t, levelRead, false)
	for kind := uint8(1); kind <= api.StreamCopy+1; kind++ {
		say(t, c, api.CodeStreamOpen, (&api.StreamOpen{Handle: uint32(kind), Kind: kind, Name: "spread.web"}).Append(nil))
		code, payload := hear(t, c)
		if kind == api.StreamLogs || kind == api.StreamMetrics {
			if code != api.CodeStreamOpen {
				t.Errorf("kind %d: %#x %q", kind, code, payload)
			}
			continue
		}

		end, err := api.ParseStreamClose(payload)
		if code != api.CodeStreamClose || err != nil || end.Errno != api.ErrorPermission || !strings.Contains(end.Text, "12345") {
			t.Errorf("kind %d: %#x %+v %v", kind, code, end, err)
		}
	}
}

// Each handle identifies one stream. A malformed request closes the connection with an error.
// Covers: F136.
func TestStreamsOfOneClient(t *testing.T) {
	c, opened := connected(t, levelWrite, false)
	open := func(handle uint32) {
		say(t, c, api.CodeStreamOpen, (&api.StreamOpen{Handle: handle, Kind: api.StreamExec, Name: "spread.web"}).Append(nil))
	}

	for handle := range uint32(api.ClientStreamsMax) {
		open(handle)
		if code, _ := hear(t, c); code != api.CodeStreamOpen {
			t.Fatalf("%#x", code)
		}
	}

	for _, handle := range []uint32{3, 999} { // a duplicate handle, and one over the limit
		open(handle)
		code, payload := hear(t, c)
		if end, _ := api.ParseStreamClose(payload); code != api.CodeStreamClose || end.Errno != api.ErrorBusy {
			t.Fatalf("%#x %+v", code, end)
		}
	}

	if _, err := c.Write(api.AppendStreamData(nil, 3, []byte("hello"))); err != nil {
		t.Fatal(err)
	}
	if code, payload := hear(t, c); code != api.CodeStreamData || string(payload) != "\x00\x00\x00\x03hello" {
		t.Fatalf("%#x %q", code, payload)
	}

	say(t, c, api.CodeStreamOpen, []byte{1, 2})
	code, payload := hear(t, c)
	if code != api.Code(api.Error) || !strings.Contains(string(payload), "malformed") {
		t.Fatalf("%#x %q", code, payload)
	}

	for range api.ClientStreamsMax { // they all end with the connection
		select {
		case <-(<-opened).canceled:
		case <-time.After(10 * time.Second):
			t.Fatal("a stream outlives its client")
		}
	}
}

// A client that disconnects while its write is blocked is detected.
// Covers: F136.
func TestBlockedClientDisconnectIsDetected(t *testing.T) {
	testenv.Full(t)
	c, opened := connected(t, levelWrite, true)
	say(t, c, api.CodeStreamOpen, (&api.StreamOpen{Kind: api.StreamExec, Name: "spread.web"}).Append(nil))
	hear(t, c)
	if _, err := c.Write(api.AppendStreamData(nil, 0, make([]byte, 1000))); err != nil {
		t.Fatal(err)
	}

	l := <-opened
	select {
	case <-l.canceled:
		t.Fatal("canceled too early")
	case <-time.After(50 * time.Millisecond):
	}

	c.Close()
	select {
	case <-l.canceled:
	case <-time.After(10 * time.Second):
		t.Fatal("not noticed")
	}
}

func FuzzStreamOpen(f *testing.F) {
	f.Add((&api.StreamOpen{Handle: 1, Kind: 2, Name: "a", Grant: []byte{1}}).Append(nil))
	f.Fuzz(func(t *testing.T, raw []byte) {
		if open, err := api.ParseStreamOpen(raw); err == nil && !bytes.Equal(open.Append(nil), raw) {
			t.Fatalf("%+v", open)
		}
		if end, err := api.ParseStreamClose(raw); err == nil && len(end.Text) <= 1024 && !bytes.Equal(end.Append(nil), raw) {
			t.Fatalf("%+v", end)
		}
	})
}
