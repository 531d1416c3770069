package daemon

import (
	"fmt"
	"sync/atomic"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/daemon/apiserver"
	"colloid.net/meshd/mesh/overlay"
	"colloid.net/meshd/mesh/stream"
	"colloid.net/meshd/mesh/wire"
)

const (
	// reopenInterval is the pause before a stream that a starting cell or helper has refused is opened again.
	reopenInterval = 200 * time.Millisecond
	// reopenTimeout outlasts the wait for a helper, so that the error names the one that has not come back.
	reopenTimeout = api.HelperWait + 2*time.Second
)

// clientStream connects a stream to a control client. The reactor goroutine owns its fields unless noted. It buffers
// only one batch of client frames and the apiserver.Sink queue; beyond that the stream window provides backpressure.
type clientStream struct {
	daemon *Daemon
	sink   apiserver.Sink
	stream *stream.Stream // nil unless opened successfully
	up     []byte         // unsent part of the client's frame
	taken  chan struct{}  // signaled when up is empty
	fin    bool           // half-close after sending up
	ended  bool           // the peer's EOF has been delivered
	over   bool           // Closed was called

	// A stream that a syncing cell refuses is opened again, unnoticed by the client.
	request    api.StreamOpen
	retryUntil time.Time // zero once the stream has been accepted, and for an incoming one
	pausing    bool      // between two attempts
	early      []byte    // what the present attempt has buffered, at most one window
	replay     []byte    // what earlier attempts had buffered; it precedes up

	resuming atomic.Bool // a Resume is queued
}

// openStream implements apiserver.Options.OpenStream, on a client's goroutine.
func (d *Daemon) openStream(open api.StreamOpen, _ uint32, sink apiserver.Sink) apiserver.Handle {
	s := &clientStream{daemon: d, sink: sink, request: open, taken: make(chan struct{}, 1)}
	if open.Kind == api.StreamBackupAccept {
		d.inbox.post(func() { d.backups.accept(s) })
		return s
	}

	s.retryUntil = time.Now().Add(reopenTimeout)
	d.inbox.post(func() { s.open(open) })
	return s
}

func (s *clientStream) open(open api.StreamOpen) {
	c := s.daemon.cell
	target := wire.CellID(open.Cell)
	if target == 0 {
		hosts := s.daemon.assembly.Orchestrator.Hosts(open.Name)
		if len(hosts) == 0 {
			s.close(api.ErrorInvalid, fmt.Sprintf("%s: no host runs it: see `colloid explain`", open.Name))
			return
		}

		target = hosts[0]
		for _, host := range hosts {
			if host == c.Self() {
				target = host
			}
		}
	}

	opened, err := c.Streams().Open(target, wire.StreamType(open.Kind), []byte(open.Name), open.Grant, s)
	if err != nil {
		s.close(api.ErrorBusy, fmt.Sprintf("%s on host %v: %v", open.Name, target, err))
		return
	}

	s.stream = opened
}

// reopen makes another attempt after a pause. The refused one has delivered nothing.
func (s *clientStream) reopen() {
	s.stream = nil
	s.pausing = true
	s.replay = append(s.early, s.replay...)
	s.early = nil

	time.AfterFunc(reopenInterval, func() {
		s.daemon.inbox.post(func() {
			s.pausing = false
			if !s.over {
				s.open(s.request)
			}
			s.flush()
		})
	})
}

// send writes as much of p as the stream accepts, and returns the rest.
func (s *clientStream) send(p []byte) []byte {
	if len(p) == 0 {
		return p
	}

	n, err := s.stream.Write(p)
	if err != nil {
		return p[:0] // Closed reports the error
	}
	if !s.retryUntil.IsZero() {
		s.early = append(s.early, p[:n]...)
	}

	return p[n:]
}

func (s *clientStream) close(errno uint16, text string) {
	if s.over {
		return
	}
	s.over = true
	s.release()
	s.sink.Closed(errno, text)
}

// release unblocks a pending Write.
func (s *clientStream) release() {
	if s.up != nil || s.over {
		s.up = nil
		select {
		case s.taken <- struct{}{}:
		default:
		}
	}
}

// Write implements apiserver.Handle, on the client's goroutine.
func (s *clientStream) Write(p []byte) <-chan struct{} {
	select { // discard a stale signal from a closed stream
	case <-s.taken:
	default:
	}

	s.daemon.inbox.post(func() {
		s.up = p
		s.flush()
	})

	return s.taken
}

// flush writes as much as the stream accepts.
func (s *clientStream) flush() {
	if s.pausing {
		return
	}
	if s.stream == nil || s.over {
		s.release()
		return
	}

	s.replay = s.send(s.replay)
	if len(s.replay) > 0 {
		return
	}

	s.up = s.send(s.up)
	if len(s.up) == 0 {
		s.release()
		if s.fin {
			s.stream.CloseWrite()
		}
	}
}

// CloseWrite implements apiserver.Handle.
func (s *clientStream) CloseWrite() {
	s.daemon.inbox.post(func() {
		s.fin = true
		s.flush()
	})
}

// Cancel implements apiserver.Handle.
func (s *clientStream) Cancel() {
	s.daemon.inbox.post(func() {
		if s.stream == nil { // it may be waiting for its next attempt, or for a request to the backup unit
			s.close(0, "")
		} else if !s.over {
			s.stream.Reset(stream.ReasonCanceled)
		}
	})
}

// Resume implements apiserver.Handle.
func (s *clientStream) Resume() {
	if s.resuming.Swap(true) {
		return
	}

	s.daemon.inbox.post(func() {
		s.resuming.Store(false)
		if s.stream != nil && !s.over {
			s.Readable(s.stream)
		}
	})
}

// Accepted implements stream.Endpoint.
func (s *clientStream) Accepted(*stream.Stream) {
	s.retryUntil = time.Time{}
	s.early = nil
	s.sink.Opened()
}

// Writable implements stream.Endpoint.
func (s *clientStream) Writable(*stream.Stream) { s.flush() }

// Readable implements stream.Endpoint.
func (s *clientStream) Readable(from *stream.Stream) {
	for piece := from.Peek(); piece != nil; piece = from.Peek() {
		if !s.sink.Data(piece) {
			return // Resume follows
		}
		from.Discard(len(piece))
	}

	if from.End() && !s.ended && !s.over {
		s.ended = true
		s.sink.Fin()
	}
}

// Closed implements stream.Endpoint.
func (s *clientStream) Closed(from *stream.Stream, reason stream.Reason) {
	if reason == stream.ReasonNone {
		s.close(0, "")
		return
	}

	if reason == stream.ReasonSyncing && time.Now().Before(s.retryUntil) {
		s.reopen()
		return
	}

	errno := api.ErrorIO
	switch reason {
	case stream.ReasonSyncing:
		errno = api.ErrorAgain
	case stream.ReasonRefused:
		errno = api.ErrorPermission
	case stream.ReasonNotFound, stream.ReasonKind:
		errno = api.ErrorInvalid
	case stream.ReasonBusy:
		errno = api.ErrorBusy
	case stream.ReasonTimeout:
		errno = api.ErrorTimeout
	case stream.ReasonNoRoute, stream.ReasonHops, stream.ReasonLoop, stream.ReasonForgotten:
		errno = api.ErrorUnreachable
	}

	why := describeClosure(reason, s.daemon.cell.Members().Get(from.Peer()))
	s.close(errno, fmt.Sprintf("stream to %s on host %v: %s", from.Name(), from.Peer(), why))
}

// describeClosure returns the cause of a stream's failure for the operator. peer is nil if it is unknown.
func describeClosure(reason stream.Reason, peer *overlay.Member) string {
	switch {
	case reason == stream.ReasonBusy:
		return fmt.Sprintf("busy: a host accepts %d streams, at most %d per peer: close some (logs -f, exec, top)",
			stream.StreamsMax, stream.PeerStreamsMax)
	case reason == stream.ReasonRefused && peer != nil && !peer.InService(): // relays refuse streams to such a peer
		return "the host is down, or has left the cluster"
	default:
		return reason.String()
	}
}
