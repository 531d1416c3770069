package stream

import (
	"errors"
	"io"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
)

// Errors of a stream's methods.
var (
	// ErrClosed means that the stream, or this direction of it, is closed.
	ErrClosed = errors.New("stream: closed")
	// ErrStreams means that the stream limit of the cell or of the target has been reached.
	ErrStreams = errors.New("stream: too many streams")
	// ErrName means that the name and extensions do not fit in one datagram.
	ErrName = errors.New("stream: name or grant does not fit into one datagram")
)

// Endpoint receives a stream's events. Its methods run on the cell's goroutine, never from within a Stream method, and
// may call Stream methods.
type Endpoint interface {
	// Accepted is called on the initiator when the peer accepts the stream.
	Accepted(s *Stream)
	// Readable is called when new data or EOF is available.
	Readable(s *Stream)
	// Writable is called when there is space again after a short Write.
	Writable(s *Stream)
	// Closed is called once, last. The reason is ReasonNone if both directions closed and all data was read.
	Closed(s *Stream, reason Reason)
}

// pending is a set of queued endpoint callbacks.
type pending uint8

const (
	pendingAccepted pending = 1 << iota
	pendingReadable
	pendingWritable
	pendingClosed
	pendingQueued // it is in the mux's list
)

const (
	// STREAM_OPEN is sent up to openTries times, openInterval apart, before the stream times out.
	openTries    = 5
	openInterval = 500 * time.Millisecond
	// After each of the first refusalsQuick refusals, the next relay is tried after refusalDelay.
	refusalsQuick = 4
	refusalDelay  = 20 * time.Millisecond
	// keepInterval is the keepalive interval. Relays drop a stream after relayIdle.
	keepInterval  = 5 * time.Second
	probeInterval = 700 * time.Millisecond
	// improveInterval is how often a better route is tried. It doubles up to improveBackoffMax if that route does not
	// respond, or fails within improveProof.
	improveInterval   = 5 * time.Second
	improveBackoffMax = 5 * time.Minute
	improveProof      = 10 * time.Second
	probesMax         = 9
	// silenceMax is the idle timeout of the accepting side.
	silenceMax = 10 * time.Second
	idleMax    = 30 * time.Second
	// acceptLimit is how long a service has to accept or reject a stream.
	acceptLimit = 5 * time.Second
)

// Stream is one end of a stream. All methods belong to the cell's goroutine.
type Stream struct {
	mux       *Mux
	peer      wire.CellID
	id        uint32
	kind      wire.StreamType
	class     int
	initiator bool
	name      []byte
	grant     []byte
	state     State
	reason    Reason
	via       wire.CellID // next hop; the peer itself on a direct stream
	endpoint  Endpoint
	pair      *Stream // the other end, on a stream within the cell
	keys      keys
	control   congestion
	out       outgoing
	in        incoming

	pending   pending
	wantWrite bool
	told      bool // Closed has been or is being delivered
	cut       bool // aborted by RST or timeout

	heard    clock.Instant // last authenticated datagram from the peer
	openDue  clock.Instant // when the initiator next sends STREAM_OPEN
	openSent clock.Instant
	tries    int    // STREAM_OPENs without answer
	route    int    // index of the current route
	refusal  Reason // reason from the last relay that refused
	refusals int
	expires  clock.Instant // deadline for Accept
	greet    bool          // STREAM_ACK 0 is to be sent

	improveAt      clock.Instant // when the initiator next tries a better route
	improveBackoff time.Duration // current backoff for those attempts
	improvedAt     clock.Instant // when a still unproven route was adopted, or 0
	candidate      wire.CellID   // first hop of the route being tried, or 0
}

// Peer returns the other cell.
func (s *Stream) Peer() wire.CellID { return s.peer }

// ID returns the stream ID, which is unique per initiator and target.
func (s *Stream) ID() uint32 { return s.id }

// Kind returns the stream's type.
func (s *Stream) Kind() wire.StreamType { return s.kind }

// Name returns the key of the workload or volume that the initiator named. Relays can read it.
func (s *Stream) Name() string { return string(s.name) }

// Grant returns the operator's grant from STREAM_OPEN, or nil.
func (s *Stream) Grant() []byte { return s.grant }

// State returns the stream's state.
func (s *Stream) State() State { return s.state }

// Via returns the next hop, which is the peer unless the stream is relayed.
func (s *Stream) Via() wire.CellID { return s.via }

// Local reports whether both ends are in this cell.
func (s *Stream) Local() bool { return s.pair != nil }

// Reason returns the reason the stream closed.
func (s *Stream) Reason() Reason { return s.reason }

// RTT returns the smoothed round trip, 0 before it is known.
func (s *Stream) RTT() time.Duration { return s.control.srtt }

// Accept accepts an Incoming stream and delivers its events to endpoint. STREAM_OPEN may be a replay, so the service
// must not act until it has read data.
func (s *Stream) Accept(endpoint Endpoint) {
	if s.state != Incoming {
		return // the initiator has given up; Closed is not called
	}

	s.endpoint = endpoint
	s.move(eventAccept)
	s.mux.kick()
	if s.pair != nil {
		s.pair.move(eventAccept)
		if s.pair.out.finished {
			s.pair.move(eventFinish)
		}
		s.pair.raise(pendingAccepted)
		s.pair.localFlush()
		return
	}

	s.keys.generate(s.mux.options.Entropy)
	s.keys.chosen = s.keys.offered & s.mux.ciphers & cipherAES
	if s.agree() != nil {
		s.Reset(ReasonProtocol)
		return
	}

	s.greet = true
}

// Reject refuses an Incoming stream.
func (s *Stream) Reject(reason Reason) {
	if s.state == Incoming {
		s.Reset(reason)
	}
}

// Write buffers as much of p as fits, possibly nothing. Writable follows a short write. It may be called before the
// stream is accepted.
func (s *Stream) Write(p []byte) (int, error) {
	if !s.acceptsWrites() {
		return 0, ErrClosed
	}
	if s.out.end >= sequenceMax { // nonces must not repeat: 4.8 TB are enough for one stream
		s.Reset(ReasonFailed)
		return 0, ErrClosed
	}

	n := s.write(p)
	s.wantWrite = n < len(p)
	if s.wantWrite && s.out.room() { // limited by the pool, not the window
		s.mux.starved = true
	}

	s.mux.stats.WrittenBytes += uint64(n)
	if s.pair != nil {
		s.localFlush()
	}

	s.mux.kick()
	return n, nil
}

// acceptsWrites reports whether the sending half is open. Data written while the stream opens is buffered.
func (s *Stream) acceptsWrites() bool {
	return !s.out.finished && (s.state.writable() || s.state == Opening)
}

// CloseWrite half-closes the stream after the data already written.
func (s *Stream) CloseWrite() { s.closeWrite(ReasonNone) }

func (s *Stream) closeWrite(reason Reason) {
	if !s.acceptsWrites() {
		return
	}

	slot := s.out.append()
	slot.flags, slot.reason = slotFin, reason
	s.out.finished = true
	if s.state != Opening {
		s.move(eventFinish)
	}
	if s.pair != nil {
		s.localFlush()
	}

	s.mux.kick()
}

// Reset aborts the stream in both directions, discarding data in flight. Closed follows.
func (s *Stream) Reset(reason Reason) {
	if s.state == Closed {
		if !s.told { // discarding unread data makes the close abnormal
			s.reason, s.cut = reason, true
			s.in.release(&s.mux.pool)
			s.raise(pendingClosed)
			s.mux.kick()
		}
		return
	}

	if s.pair != nil {
		pair := s.pair
		s.end(eventReset, reason)
		if pair.state != Closed {
			pair.end(eventReset, reason)
		}
		s.mux.kick()
		return
	}

	if s.via != 0 && s.peer != 0 {
		s.mux.sendReset(s.via, s.peer, s.id, reason)
	}

	s.end(eventReset, reason)
	s.mux.kick()
}

// Peek returns bytes that can be read now, without copying; they are valid until Discard. It is nil if there
// are none, see End.
func (s *Stream) Peek() []byte { return s.in.peek() }

// Discard consumes n of the bytes returned by Peek.
func (s *Stream) Discard(n int) {
	if n > 0 {
		s.discard(n)
		s.finishReading()
	}
}

// Read copies available data into p without blocking, and returns 0, nil if there is none. It returns io.EOF after a
// normal close and ErrClosed after an abort.
func (s *Stream) Read(p []byte) (int, error) {
	total := 0
	for total < len(p) {
		piece := s.in.peek()
		if piece == nil {
			break
		}
		n := copy(p[total:], piece)
		s.discard(n)
		total += n
	}

	s.finishReading()
	if total == 0 && len(p) > 0 && s.End() {
		if s.cut {
			return 0, ErrClosed
		}
		return 0, io.EOF
	}

	return total, nil
}

// End reports whether the reader has reached EOF or the stream was aborted. An abort is reported by Closed, not
// Readable.
func (s *Stream) End() bool {
	if atEOF := s.in.fin != 0 && s.in.read == s.in.fin; atEOF {
		return true
	}
	return s.state == Closed && s.in.peek() == nil
}

// finishReading delivers Closed once the reader has seen everything.
func (s *Stream) finishReading() {
	if s.state == Closed && !s.told && s.End() {
		s.raise(pendingClosed)
		s.mux.kick()
	}
}

// raise queues an endpoint callback.
func (s *Stream) raise(p pending) {
	if p == pendingClosed {
		s.told = true
	}
	s.pending |= p
	if s.pending&pendingQueued == 0 {
		s.pending |= pendingQueued
		s.mux.events = append(s.mux.events, s)
	}
}

// move applies an event and detaches the stream if it closes.
func (s *Stream) move(e event) {
	s.state = s.state.next(e)
	if s.state == Closed {
		if s.in.ackNow && s.pair == nil { // otherwise the peer would have to retransmit its CLOSE
			s.sendAck()
		}
		s.mux.remove(s)
		s.finishReading()
	}
}

// end aborts the stream.
func (s *Stream) end(e event, reason Reason) {
	s.reason, s.cut = reason, true
	s.state = s.state.next(e)
	s.in.release(&s.mux.pool)
	s.mux.remove(s)
	if !s.told {
		s.raise(pendingClosed)
	}
}

func (s *Stream) heardNow(now clock.Instant) {
	s.heard = now
	s.tries = 0
	s.out.unanswered = 0
}
