package pump

import (
	"bytes"
	"crypto/rand"
	"io"
	"net"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// fakeStream delivers its input in pieces of one datagram, and accepts only as much as it has room for.
type fakeStream struct {
	input  []byte
	isOver bool // no more input follows
	output []byte
	room   int
}

func (s *fakeStream) Write(p []byte) (int, error) {
	n := min(len(p), s.room)
	s.room -= n
	s.output = append(s.output, p[:n]...)
	return n, nil
}

func (s *fakeStream) Peek() []byte {
	if len(s.input) == 0 {
		return nil
	}
	return s.input[:min(len(s.input), 1136)]
}

func (s *fakeStream) Discard(n int) { s.input = s.input[n:] }
func (s *fakeStream) End() bool     { return s.isOver && len(s.input) == 0 }

// fixture runs the event loop on the test's goroutine.
type fixture struct {
	*Pump
	t        *testing.T
	helper   *net.UnixConn
	events   chan func()
	hasEnded bool
}

func start(t *testing.T, s *fakeStream) *fixture {
	t.Helper()
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}

	theirs := os.NewFile(uintptr(pair[1]), "helper")
	defer theirs.Close()
	helper, err := net.FileConn(theirs)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { helper.Close() })

	f := &fixture{t: t, helper: helper.(*net.UnixConn), events: make(chan func(), 8)}
	f.Pump, err = Start(s, os.NewFile(uintptr(pair[0]), "pump"), func(event func()) { f.events <- event }, func() { f.hasEnded = true })
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(f.Close)
	return f
}

func (f *fixture) runUntil(isDone func() bool) {
	f.t.Helper()
	for !isDone() {
		select {
		case event := <-f.events:
			event()
		case <-time.After(time.Minute):
			f.t.Fatal("the pump has stalled")
		}
	}
}

func randomBytes(size int) []byte {
	data := make([]byte, size)
	rand.Read(data)
	return data
}

func TestEchoArrivesWholeThroughANarrowStream(t *testing.T) {
	want := randomBytes(3 << 20)
	s := &fakeStream{input: want, isOver: true}
	f := start(t, s)
	go func() {
		_, _ = io.Copy(f.helper, f.helper) // the comparison shows a failure
		f.helper.Close()
	}()

	f.runUntil(func() bool {
		for len(f.read) > 0 {
			s.room = 10_000
			f.Writable()
		}
		return f.hasEnded
	})
	if !bytes.Equal(s.output, want) {
		t.Errorf("%d of %d bytes came back, or they differ", len(s.output), len(want))
	}
}

func TestSlowHelperLeavesTheDataInTheStream(t *testing.T) {
	const size = 64 << 20
	s := &fakeStream{input: make([]byte, size)}
	f := start(t, s)

	const read = 2 << 20
	isDone := false
	go func() {
		_, _ = io.CopyN(io.Discard, f.helper, read) // the comparison shows a failure
		f.events <- func() { isDone = true }
	}()
	f.runUntil(func() bool { return isDone })

	// The socket has a buffer too.
	if taken := size - len(s.input); taken < read || taken > read+4*blockMax {
		t.Errorf("the pump took %d bytes for a helper that read %d", taken, read)
	}
}

// A stream reports its normal end as soon as its last byte has been discarded.
func TestCloseDeliversTheLastBlock(t *testing.T) {
	want := randomBytes(blockMax / 2)
	f := start(t, &fakeStream{input: want, isOver: true})
	f.Close()

	if got, err := io.ReadAll(f.helper); err != nil || !bytes.Equal(got, want) {
		t.Errorf("%d of %d bytes arrived: %v", len(got), len(want), err)
	}
}
