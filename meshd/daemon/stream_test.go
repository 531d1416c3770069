package daemon

import (
	"bytes"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/daemon/reactor"
	"colloid.net/meshd/mesh/stream"
	"colloid.net/meshd/mesh/wire"
)

// blast writes as fast as the stream takes it.
type blast struct {
	left  int
	piece []byte
}

func (e *blast) Accepted(s *stream.Stream) { e.Writable(s) }
func (e *blast) Writable(s *stream.Stream) {
	for e.left > 0 {
		piece := e.piece[:min(len(e.piece), e.left)]
		n, err := s.Write(piece)
		if err != nil {
			return
		}

		e.left -= n
		if n < len(piece) {
			return
		}
	}

	s.CloseWrite()
}
func (e *blast) Readable(s *stream.Stream)                     {}
func (e *blast) Closed(_ *stream.Stream, reason stream.Reason) {}

// echo writes back the data it reads.
type echo struct{}

func (e *echo) Accepted(*stream.Stream)   {}
func (e *echo) Writable(s *stream.Stream) { e.Readable(s) }
func (e *echo) Readable(s *stream.Stream) {
	for p := s.Peek(); p != nil; p = s.Peek() {
		n, err := s.Write(p)
		if err != nil || n == 0 {
			return
		}
		s.Discard(n)
	}

	if s.End() {
		s.CloseWrite()
	}
}
func (e *echo) Closed(*stream.Stream, stream.Reason) {}

// pair returns two joined daemons. The second serves the test stream types.
func pair(t testing.TB, driver string) (a, b *running, target wire.CellID) {
	a, b = startDaemon(t, driver), startDaemon(t, driver)
	b.join(a)
	testenv.Eventually(t, "two cells see each other", allSee([]*running{a, b}, 2))

	b.inspect(func(c *cell.Cell) {
		target = c.Self()
		c.Serve(wire.StreamExec, func(s *stream.Stream) { s.Accept(&echo{}) })
		c.Serve(wire.StreamVolume, func(s *stream.Stream) { s.Reject(stream.ReasonRefused) })
		c.Serve(wire.StreamLogs, func(s *stream.Stream) {
			source := &blast{left: sourceSize, piece: make([]byte, 64<<10)}
			s.Accept(source)
			source.Writable(s)
		})
	})

	return a, b, target
}

const sourceSize = 24 << 20

func dialStreams(t testing.TB, r *running) *api.StreamConnection {
	t.Helper()
	c, err := api.DialStreams(r.options.Socket)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	c.SetReadDeadline(time.Now().Add(30 * time.Second))
	return c
}

func next(t testing.TB, c *api.StreamConnection) api.StreamEvent {
	t.Helper()
	event, err := c.Next()
	if err != nil {
		t.Fatal(err)
	}
	return event
}

// A client exchanges data with a remote cell in both directions and closes the stream cleanly.
// Covers: F152.
func TestClientsStreamBothWays(t *testing.T) {
	for _, driver := range []string{reactor.DriverAuto, reactor.DriverEpoll} {
		a, _, target := pair(t, driver)
		c := dialStreams(t, a)
		const size = 3 << 20
		open := api.StreamOpen{Handle: 7, Kind: api.StreamExec, Cell: uint64(target), Name: "spread.web"}
		if err := c.Open(open); err != nil {
			t.Fatal(err)
		}

		sent := make([]byte, size)
		for i := range sent {
			sent[i] = byte(i>>8 ^ i)
		}

		go func() {
			c.Write(7, sent)
			c.CloseWrite(7)
		}()

		var got []byte
		opened, fin := false, false
		for {
			event := next(t, c)
			if event.Handle != 7 || event.Err != nil {
				t.Fatalf("%+v", event)
			}

			opened = opened || event.Opened
			fin = fin || event.Fin
			got = append(got, event.Data...)
			if event.Closed {
				break
			}
		}

		if !opened || !fin || !bytes.Equal(got, sent) {
			t.Fatalf("opened %v, end %v, %d of %d bytes, equal %v", opened, fin, len(got), size, bytes.Equal(got, sent))
		}
	}
}

// A rejected stream reports its reason and leaves the connection usable.
// Covers: F152.
func TestRefusalsHaveReasons(t *testing.T) {
	a, _, target := pair(t, reactor.DriverAuto)
	c := dialStreams(t, a)
	for i, open := range []api.StreamOpen{
		{Kind: api.StreamVolume, Cell: uint64(target), Name: "spread.web"},
		{Kind: 99, Cell: uint64(target), Name: "spread.web"},
		{Kind: api.StreamLogs, Name: "spread.nobody"},
		{Kind: api.StreamLogs, Cell: ^uint64(0), Name: "spread.web"},
	} {
		open.Handle = uint32(i)
		if err := c.Open(open); err != nil {
			t.Fatal(err)
		}

		event := next(t, c)
		if !event.Closed || event.Err == nil || event.Handle != open.Handle {
			t.Fatalf("%+v: %+v", open, event)
		}

		t.Log(event.Err)
	}

	if err := c.Open(api.StreamOpen{Handle: 9, Kind: api.StreamExec, Cell: uint64(target), Name: "spread.web"}); err != nil {
		t.Fatal(err)
	}
	if event := next(t, c); !event.Opened {
		t.Fatalf("%+v", event)
	}
	if err := c.Cancel(9); err != nil {
		t.Fatal(err)
	}
	if event := next(t, c); !event.Closed || event.Err == nil {
		t.Fatalf("%+v", event)
	}
}

// The busy error names the limit and a remedy.
// Covers: F152.
func TestStreamLimitMessage(t *testing.T) {
	a, _, target := pair(t, reactor.DriverAuto)
	var clients []*api.StreamConnection
	for range stream.PeerStreamsMax/48 + 1 { // use several clients, because each is limited to 64 streams
		clients = append(clients, dialStreams(t, a))
	}

	for i := range uint32(stream.PeerStreamsMax + 1) {
		c := clients[i/48]
		if err := c.Open(api.StreamOpen{Handle: i, Kind: api.StreamExec, Cell: uint64(target), Name: "spread.web"}); err != nil {
			t.Fatal(err)
		}

		event := next(t, c)
		if i < stream.PeerStreamsMax && !event.Opened {
			t.Fatalf("%d: %+v", i, event)
		}
		if i == stream.PeerStreamsMax && (event.Err == nil || !strings.Contains(event.Err.Error(), "at most 64 per peer: close some")) {
			t.Fatalf("%+v", event)
		}
	}
}

// A client that does not read applies backpressure to the remote source, without buffering or blocking other work.
// Covers: F152.
func TestSlowClientAppliesBackpressure(t *testing.T) {
	testenv.Full(t)
	a, b, target := pair(t, reactor.DriverAuto)
	c := dialStreams(t, a)
	if err := c.Open(api.StreamOpen{Kind: api.StreamLogs, Cell: uint64(target), Name: "spread.web"}); err != nil {
		t.Fatal(err)
	}

	var before, after uint64
	memory, still := 0, 0
	for limit := time.Now().Add(30 * time.Second); still < 5 && time.Now().Before(limit); {
		time.Sleep(50 * time.Millisecond)
		before = after
		a.inspect(func(c *cell.Cell) {
			after = c.Streams().Stats().ReceivedBytes
			memory = max(memory, c.Streams().MemoryUsed())
		})

		b.inspect(func(c *cell.Cell) { memory = max(memory, c.Streams().MemoryUsed()) })
		if still++; after != before || after == 0 {
			still = 0
		}
	}

	if still < 5 || after > 4<<20 || memory > 4<<20 {
		t.Fatalf("%d bytes arrived, %d of them in the last 50 ms; buffers of %d bytes", after, after-before, memory)
	}

	writeEverywhere(t, []*running{a, b}, "spread.meanwhile")
	got := 0
	for {
		event := next(t, c)
		got += len(event.Data)
		if event.Fin {
			break
		}
	}

	if got != sourceSize {
		t.Fatalf("%d of %d bytes", got, sourceSize)
	}

	c.Close()
	testenv.Eventually(t, "the streams are gone", func() bool {
		left := 0
		for _, r := range []*running{a, b} {
			r.inspect(func(c *cell.Cell) { left += c.Streams().Len() + c.Streams().MemoryUsed() })
		}
		return left == 0
	})
}

// Whatever the client has sent in the meantime arrives once, and in order.
func TestStreamWaitsForASyncingCell(t *testing.T) {
	testenv.Full(t)
	a, b, target := pair(t, reactor.DriverAuto)
	b.inspect(func(c *cell.Cell) {
		attempts := 0
		c.Serve(wire.StreamExec, func(s *stream.Stream) {
			attempts++
			if attempts%3 != 0 {
				s.Reject(stream.ReasonSyncing)
				return
			}
			s.Accept(&echo{})
		})
	})

	for _, size := range []int{10, 3 << 20} {
		c := dialStreams(t, a)
		if err := c.Open(api.StreamOpen{Kind: api.StreamExec, Cell: uint64(target), Name: "spread.web"}); err != nil {
			t.Fatal(err)
		}

		sent := make([]byte, size)
		for i := range sent {
			sent[i] = byte(i % 251)
		}
		go func() {
			c.Write(0, sent)
			c.CloseWrite(0)
		}()

		var got []byte
		var event api.StreamEvent
		for !event.Closed {
			event = next(t, c)
			got = append(got, event.Data...)
		}
		if event.Err != nil || !bytes.Equal(got, sent) {
			t.Errorf("%d of %d bytes came back: %v", len(got), size, event.Err)
		}
	}
}

// notingSink is a client that discards what it receives.
type notingSink struct{ hasData atomic.Bool }

func (s *notingSink) Opened()               {}
func (s *notingSink) Fin()                  {}
func (s *notingSink) Closed(uint16, string) {}
func (s *notingSink) Data([]byte) bool {
	s.hasData.Store(true)
	return true
}

// A restore passes whole volumes from the backup unit through meshd.
func TestNoCopyIsKeptOfWhatTheBackupUnitSends(t *testing.T) {
	a, b, target := pair(t, reactor.DriverAuto)
	var request notingSink
	answer := b.daemon.openStream(api.StreamOpen{Kind: api.StreamBackupAccept}, 0, &request).(*clientStream)
	a.daemon.openStream(api.StreamOpen{Kind: api.StreamBackup, Cell: uint64(target), Name: api.BackupList}, 0, &notingSink{})
	testenv.Eventually(t, "the unit gets the request", request.hasData.Load)

	<-answer.Write(make([]byte, 64<<10))
	b.inspect(func(*cell.Cell) {
		if len(answer.early) > 0 {
			t.Errorf("meshd keeps %d bytes that it has sent", len(answer.early))
		}
	})
}
