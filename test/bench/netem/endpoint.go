package netem

import (
	"bytes"
	"fmt"
	"math"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"colloid.net/meshd/mesh/stream"
)

// pattern is the repeating test data. Its length is prime so that misplaced data is detected.
var pattern = func() []byte {
	block := make([]byte, 65521)
	random := rand.NewChaCha8([32]byte{1})
	_, _ = random.Read(block)
	return block
}()

// at returns the pattern starting at a stream offset.
func at(place int64) []byte { return pattern[place%int64(len(pattern)):] }

// Source writes the pattern as fast as possible, up to a size or a deadline.
type Source struct {
	until  time.Time // zero if limited by size
	amount int64
	sent   atomic.Int64
}

// NewSource returns a source of amount bytes.
func NewSource(amount int64) *Source { return &Source{amount: amount} }

// left returns the number of bytes still to be written.
func (e *Source) left() int64 {
	if e.until.IsZero() {
		return e.amount - e.sent.Load()
	}
	if time.Now().Before(e.until) {
		return math.MaxInt64
	}
	return 0
}

// Accepted starts writing.
func (e *Source) Accepted(s *stream.Stream) { e.Writable(s) }

// Writable continues writing.
func (e *Source) Writable(s *stream.Stream) {
	for left := e.left(); left > 0; left = e.left() {
		piece := at(e.sent.Load())
		piece = piece[:min(int64(len(piece)), left)]
		n, err := s.Write(piece)
		e.sent.Add(int64(n))
		if err != nil || n < len(piece) {
			return
		}
	}

	s.CloseWrite()
}

// Readable implements stream.Endpoint.
func (e *Source) Readable(*stream.Stream) {}

// Closed implements stream.Endpoint.
func (e *Source) Closed(*stream.Stream, stream.Reason) {}

// Sink verifies received data against the pattern.
type Sink struct {
	Done chan error // receives the result of each stream; must be drained
	got  atomic.Int64
	err  error
}

// NewSink returns a sink that has read nothing.
func NewSink() *Sink { return &Sink{Done: make(chan error, 1)} }

// Got returns the number of bytes read.
func (e *Sink) Got() int64 { return e.got.Load() }

// Accepted implements stream.Endpoint.
func (e *Sink) Accepted(*stream.Stream) {}

// Writable implements stream.Endpoint.
func (e *Sink) Writable(*stream.Stream) {}

// Readable reads data and compares it with the pattern.
func (e *Sink) Readable(s *stream.Stream) {
	for p := s.Peek(); p != nil; p = s.Peek() {
		place := e.got.Load()
		for left := p; len(left) > 0 && e.err == nil; {
			want := at(place)
			n := min(len(want), len(left))
			if !bytes.Equal(left[:n], want[:n]) {
				e.err = fmt.Errorf("data mismatch at byte %d", place)
			}
			left, place = left[n:], place+int64(n)
		}

		e.got.Add(int64(len(p)))
		s.Discard(len(p))
	}

	if s.End() {
		s.CloseWrite()
	}
}

// Closed sends the result to Done.
func (e *Sink) Closed(*stream.Stream, stream.Reason) { e.Done <- e.err }

// Echo echoes small amounts of data.
type Echo struct{}

// Accepted implements stream.Endpoint.
func (Echo) Accepted(*stream.Stream) {}

// Writable implements stream.Endpoint.
func (Echo) Writable(*stream.Stream) {}

// Readable echoes the available data.
func (Echo) Readable(s *stream.Stream) {
	for p := s.Peek(); p != nil; p = s.Peek() {
		_, _ = s.Write(p)
		s.Discard(len(p))
	}
}

// Closed implements stream.Endpoint.
func (Echo) Closed(*stream.Stream, stream.Reason) {}
