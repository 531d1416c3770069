package apiserver

import (
	"errors"
	"net"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/ipc/unixsock"
)

// connectedAs returns a server-side client with the given user's credentials.
func connectedAs(t *testing.T, s *Server, uid uint32, may level) (net.Conn, string) {
	t.Helper()
	ours, theirs := pairOf(t)
	return ours, s.add(newClient(s, theirs, unixsock.Credentials{UID: uid}, may))
}

// Neither read-only clients nor a single user can exhaust connections or streams.
// Covers: F136.
func TestReadersLeaveRoomForOthers(t *testing.T) {
	s := streamServer(t)
	const reader, operator = 12345, 23456
	admitted := 0
	for n := range uint32(3 * api.UserClientsMax) {
		if _, refusal := connectedAs(t, s, reader+n/(api.UserClientsMax+6), levelRead); refusal == "" {
			admitted++
		}
	}

	if admitted != api.ClientsMax-api.RootClients-api.OperatorClients {
		t.Errorf("%d connections of readers", admitted)
	}

	for range api.OperatorClients {
		if _, refusal := connectedAs(t, s, operator, levelWrite); refusal != "" {
			t.Fatalf("an operator: %s", refusal)
		}
	}

	if _, refusal := connectedAs(t, s, operator, levelWrite); refusal == "" {
		t.Error("an operator got a connection slot reserved for root")
	}

	c, refusal := connectedAs(t, s, 0, levelWrite)
	if refusal != "" {
		t.Fatalf("root: %s", refusal)
	}

	say(t, c, api.CodeHello, nil)
	if status, payload := hear(t, c); status != api.Code(api.OK) {
		t.Errorf("root: %#x %q", status, payload)
	}
}

// Covers: F136.
func TestPerUserClientLimit(t *testing.T) {
	s := streamServer(t)
	for n := range api.UserClientsMax + 1 {
		_, refusal := connectedAs(t, s, 12345, levelWrite)
		if (refusal == "") != (n < api.UserClientsMax) {
			t.Fatalf("connection %d: %q", n+1, refusal)
		}
	}

	if _, refusal := connectedAs(t, s, 12346, levelRead); refusal != "" {
		t.Errorf("another user: %s", refusal)
	}
}

// Read-only clients share limits on streaming clients and streams per cell. Root is exempt.
// Covers: F136.
func TestReadersStreamsAreBounded(t *testing.T) {
	s := streamServer(t)
	open := func(c net.Conn, handle uint32, cell uint64) string {
		t.Helper()
		say(t, c, api.CodeStreamOpen, (&api.StreamOpen{Handle: handle, Kind: api.StreamLogs, Cell: cell, Name: "spread.web"}).Append(nil))
		code, payload := hear(t, c)
		if code == api.CodeStreamOpen {
			return ""
		}

		end, err := api.ParseStreamClose(payload)
		if err != nil || end.Errno != api.ErrorBusy {
			t.Fatalf("%#x %q", code, payload)
		}

		return end.Text
	}

	for n := range api.StreamingReadersMax + 10 {
		c, refusal := connectedAs(t, s, 12345+uint32(n/(api.StreamingUserMax+4)), levelRead)
		if refusal != "" {
			t.Fatal(refusal)
		}

		reason := open(c, 1, uint64(n%7))
		taken := n < api.StreamingUserMax || n >= api.StreamingUserMax+4 && n < api.StreamingReadersMax+4
		if (reason == "") != taken {
			t.Errorf("follower %d: %q", n+1, reason)
		}
	}

	c, _ := connectedAs(t, s, 0, levelWrite)
	for handle := range uint32(api.ClientStreamsMax) {
		if reason := open(c, handle, 1); reason != "" {
			t.Fatalf("root: %s", reason)
		}
	}

	s = streamServer(t)
	c, _ = connectedAs(t, s, 12345, levelRead)
	for handle := range uint32(api.StreamsReadersCellMax) {
		if reason := open(c, handle, 1); reason != "" {
			t.Fatalf("stream %d: %s", handle, reason)
		}
	}

	if reason := open(c, 99, 1); !strings.Contains(reason, "to this host") {
		t.Errorf("opening one more stream to the same cell: %q", reason)
	}
	if reason := open(c, 98, 2); reason != "" {
		t.Errorf("to another: %q", reason)
	}
}

// Every rejected client receives the reason, even under load.
// Covers: F136.
func TestRefusalsArriveWhole(t *testing.T) {
	path, _ := serve(t, func(o *Options) {
		o.requestTimeout = time.Minute // so that a slow client is not evicted as idle
		o.OpenStream = func(_ api.StreamOpen, _ uint32, sink Sink) Handle {
			sink.Opened()
			return &loop{sink: sink, canceled: make(chan struct{})}
		}
	})

	const clients = api.ClientsMax + 60
	var group sync.WaitGroup
	var opened, refused, heard atomic.Int32
	hold := make(chan struct{})

	for range clients {
		group.Go(func() {
			c, err := api.DialStreams(path)
			if err != nil {
				t.Error(err)
				return
			}
			defer c.Close()

			err = c.Open(api.StreamOpen{Handle: 1, Kind: api.StreamExec, Name: "spread.web"})
			if err == nil {
				err = c.Write(1, make([]byte, 4096))
			}

			event, nextErr := c.Next()
			var reply *api.ReplyError
			switch {
			case nextErr == nil && event.Opened:
				opened.Add(1)
			case errors.As(nextErr, &reply) && reply.Errno == api.ErrorBusy && strings.Contains(reply.Text, "close one"),
				errors.As(event.Err, &reply) && reply.Errno == api.ErrorBusy:
				refused.Add(1)
			default:
				t.Errorf("write: %v, read: %+v, %v", err, event, nextErr)
			}

			if heard.Add(1) == clients {
				close(hold)
			}

			select {
			case <-hold:
			case <-time.After(20 * time.Second):
			}
		})
	}

	group.Wait()
	if opened.Load() != api.StreamingClientsMax {
		t.Errorf("%d opened, %d refused", opened.Load(), refused.Load())
	}
}

func TestShutdownRefusalMessage(t *testing.T) {
	s := streamServer(t)
	s.Close()
	if _, refusal := connectedAs(t, s, 0, levelWrite); !strings.Contains(refusal, "is stopping") {
		t.Errorf("%q", refusal)
	}
}

// A rejected client receives the reason even if it keeps sending.
// Covers: F136.
func TestARefusalSurvivesAnUnreadRequest(t *testing.T) {
	s := streamServer(t)
	s.options.UID = uint32(os.Geteuid())
	for range api.ClientsMax {
		if _, refusal := connectedAs(t, s, s.options.UID, levelWrite); refusal != "" {
			t.Fatal(refusal)
		}
	}

	c := dialRaw(t, s.options.Path)
	say(t, c, api.CodeGet, []byte("spread.web"))
	done := make(chan error)
	go func() { done <- s.Serve() }()
	time.Sleep(50 * time.Millisecond)
	_, _ = c.Write(api.AppendStreamData(nil, 1, make([]byte, 1000))) // and goes on sending

	status, payload := hear(t, c)
	if status != api.Code(api.Error) || !strings.Contains(string(payload), "close one") {
		t.Errorf("%#x %q", status, payload)
	}

	s.Close()
	if err := <-done; err != nil {
		t.Error(err)
	}
}
