package wasmproxy

import (
	"context"
	"encoding/binary"
	"fmt"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/ipc/invoke"
	"colloid.net/meshd/daemon/apiserver"
	"colloid.net/meshd/mesh/stream"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// A cell with no instance forwards an invocation over a StreamInvoke stream, at most one hop. The request is the
// WASM_INVOKE payload, which includes the deadline, followed by EOF. The response is a two-byte error number followed
// by the outcome or, if the number is not 0, a message.
const (
	// forwardsMax limits concurrent invocations from other cells. Further ones are rejected as busy.
	forwardsMax = 64
	// forwardTries is the number of cells tried, provided that none has started the invocation.
	forwardTries = 3
	// forwardTimeout is the time allowed for the stream, on top of the invocation's own timeout.
	forwardTimeout = 5 * time.Second
	// forwardReplyMax limits the size of a response.
	forwardReplyMax = invoke.FrameMax
	// Messages that accompany EBUSY.
	messageBusy     = "the instance is busy"
	messageStarting = "the instance is starting"
)

// forwarder is the client side of a forwarded invocation. The reactor goroutine owns all fields except done.
type forwarder struct {
	target  wire.CellID
	stream  *stream.Stream
	request []byte // unsent data
	reply   []byte
	// accepted is set once the peer may have started the invocation. No request data reaches it earlier.
	accepted bool
	over     bool
	done     chan forwardEnd // capacity 1
}

// forwardEnd is the response to a forwarded invocation, or the reason there is none.
type forwardEnd struct {
	reply    []byte
	reason   stream.Reason
	accepted bool
}

// forward runs an invocation on another cell, preferring cells with a ready instance. If none started it, began is
// false and r is the most informative error, if any. It runs on the client's goroutine.
func (w *Proxy) forward(ctx context.Context, name string, call *invoke.Invocation) (r apiserver.Response, began bool) {
	var hosts []wire.CellID
	if !w.onReactor(ctx, func() { hosts = w.hostsFor(name) }) {
		return r, false
	}

	request := invoke.AppendCall(nil, name, call)
	for _, host := range hosts[:min(len(hosts), forwardTries)] {
		answer, again := w.forwardTo(ctx, host, name, request, call.Timeout()+forwardTimeout)
		if !again {
			return answer, true
		}
		if r.Errno == 0 || answer.Errno == api.ErrorAgain || answer.Errno == api.ErrorBusy {
			r = answer
		}
	}

	return r, false
}

// hostsFor lists the other cells that can run an invocation, best first. It runs on the reactor's goroutine.
func (w *Proxy) hostsFor(name string) []wire.CellID {
	var ready, others []wire.CellID
	for _, host := range w.hosts(schema.PrefixWasm + name) {
		switch serves := w.config.Workloads.Serves(name, host); {
		case host == w.config.Cell.Self() || serves == 0:
		case serves == 2:
			ready = append(ready, host)
		default:
			others = append(others, host)
		}
	}

	w.forwarded++
	turn := func(hosts []wire.CellID) []wire.CellID { // rotate to spread the load
		if len(hosts) < 2 {
			return hosts
		}
		at := int(w.forwarded % uint64(len(hosts)))
		return append(hosts[at:len(hosts):len(hosts)], hosts[:at]...)
	}

	return append(turn(ready), turn(others)...)
}

// forwardTo tries one cell. again is true if the invocation did not start and may be retried elsewhere.
func (w *Proxy) forwardTo(ctx context.Context, target wire.CellID, name string, request []byte,
	replyTimeout time.Duration,
) (r apiserver.Response, again bool) {
	f := &forwarder{target: target, request: request, done: make(chan forwardEnd, 1)}
	w.config.Post(func() { f.open(w.config, name) })
	timer := time.NewTimer(replyTimeout)
	defer timer.Stop()

	var end forwardEnd
	select {
	case end = <-f.done:
	case <-timer.C:
		end = forwardEnd{reason: stream.ReasonTimeout, accepted: true}
	case <-w.config.Stopped:
		end = forwardEnd{reason: stream.ReasonStopping, accepted: true}
	case <-ctx.Done():
		end = forwardEnd{reason: stream.ReasonStopping, accepted: true}
	}

	w.config.Post(f.cancel)
	if end.reason != stream.ReasonNone {
		errno := api.ErrorUnreachable
		switch {
		case end.reason == stream.ReasonSyncing && !end.accepted:
			errno = api.ErrorAgain
		case end.reason == stream.ReasonBusy:
			errno = api.ErrorBusy
		case end.reason == stream.ReasonTimeout:
			errno = api.ErrorTimeout
		case end.accepted: // the function may have run
			errno = invoke.ErrorGone
		}

		return apiserver.Response{Status: api.Error, Errno: errno,
			Text: fmt.Sprintf("%s on cell %v: %v", name, target, end.reason)}, !end.accepted
	}

	return parseForwarded(name, target, end.reply)
}

// parseForwarded decodes a peer's response. A refusal means that the invocation did not start.
func parseForwarded(name string, target wire.CellID, reply []byte) (r apiserver.Response, again bool) {
	errno, outcome := uint16(0), []byte(nil)
	if len(reply) >= 2 {
		errno, outcome = binary.BigEndian.Uint16(reply), reply[2:]
	}

	switch {
	case len(reply) < 2, errno != 0 && len(outcome) > invoke.TextMax:
		return apiserver.Response{Status: api.Error, Errno: invoke.ErrorIO,
			Text: fmt.Sprintf("%s on cell %v: malformed response", name, target)}, false
	case errno == api.ErrorNotFound && len(outcome) == 0: // the peer has no instance; not worth reporting
		return apiserver.Response{}, true
	case errno == api.ErrorBusy:
		why := absenceStarting
		if string(outcome) == messageBusy {
			why = absenceBusy
		}
		return apiserver.Response{Status: api.Error, Errno: api.ErrorAgain,
			Text: why.refusal(name, "cell "+target.String())}, true
	case errno != 0:
		return apiserver.Response{Status: api.Error, Errno: errno,
			Text: fmt.Sprintf("%s on cell %v: %s", name, target, schema.Printable(string(outcome), invoke.TextMax))}, false
	}

	if _, err := invoke.ParseOutcome(outcome); err != nil {
		return apiserver.Response{Status: api.Error, Errno: invoke.ErrorIO,
			Text: fmt.Sprintf("%s on cell %v: malformed response", name, target)}, false
	}

	return apiserver.Response{Status: api.OK, Payload: outcome}, false
}

func (f *forwarder) open(d Config, name string) {
	opened, err := d.Cell.Streams().Open(f.target, wire.StreamInvoke, []byte(schema.PrefixWasm+name), nil, f)
	if err != nil {
		f.finish(stream.ReasonBusy)
		return
	}
	f.stream = opened
	f.Writable(opened)
}

func (f *forwarder) finish(reason stream.Reason) {
	if !f.over {
		f.over = true
		f.done <- forwardEnd{reply: f.reply, reason: reason, accepted: f.accepted}
	}
}

// cancel aborts the stream if it is still open.
func (f *forwarder) cancel() {
	if f.stream != nil && !f.over {
		f.over = true
		f.stream.Reset(stream.ReasonCanceled)
	}
}

// Accepted implements stream.Endpoint.
func (f *forwarder) Accepted(s *stream.Stream) {
	f.accepted = true
	f.Writable(s)
}

// Writable implements stream.Endpoint.
func (f *forwarder) Writable(s *stream.Stream) {
	if len(f.request) == 0 {
		return
	}
	n, err := s.Write(f.request)
	f.request = f.request[n:]
	if err == nil && len(f.request) == 0 {
		s.CloseWrite()
	}
}

// Readable implements stream.Endpoint.
func (f *forwarder) Readable(s *stream.Stream) {
	var fits bool
	f.reply, fits = gather(s, f.reply, forwardReplyMax)
	if !fits {
		f.finish(stream.ReasonProtocol)
		s.Reset(stream.ReasonProtocol)
	} else if s.End() {
		f.finish(stream.ReasonNone)
	}
}

// Closed implements stream.Endpoint.
func (f *forwarder) Closed(_ *stream.Stream, reason stream.Reason) {
	if reason == stream.ReasonNone {
		reason = stream.ReasonFailed // closed without a complete response
	}
	f.finish(reason)
}

// gather appends the available data to got and returns false if the total exceeds limit.
func gather(s *stream.Stream, got []byte, limit int) ([]byte, bool) {
	for piece := s.Peek(); piece != nil; piece = s.Peek() {
		if len(got)+len(piece) > limit {
			return got, false
		}
		got = append(got, piece...)
		s.Discard(len(piece))
	}
	return got, true
}

// forwarded is the server side of a forwarded invocation. It is owned by the reactor goroutine.
type forwarded struct {
	workers *Proxy
	stream  *stream.Stream
	request []byte
	reply   []byte // unsent data
	cancel  context.CancelFunc
	running bool
	over    bool
}

// serveForwarded accepts an invocation from another cell. It runs on the reactor goroutine.
func (w *Proxy) serveForwarded(s *stream.Stream) {
	if w.serving >= forwardsMax {
		s.Reject(stream.ReasonBusy)
		return
	}
	w.serving++
	s.Accept(&forwarded{workers: w, stream: s})
}

// Accepted implements stream.Endpoint.
func (*forwarded) Accepted(*stream.Stream) {}

// Readable implements stream.Endpoint.
func (f *forwarded) Readable(s *stream.Stream) {
	var fits bool
	f.request, fits = gather(s, f.request, api.RequestMax)
	if !fits || f.running {
		if !fits {
			s.Reset(stream.ReasonProtocol)
		}
		return
	}

	if !s.End() {
		return
	}

	name, call, err := invoke.ParseCall(f.request)
	name = bareName(name)
	if err != nil || schema.PrefixWasm+name != s.Name() {
		s.Reset(stream.ReasonProtocol)
		return
	}

	ctx, cancel := context.WithCancel(context.Background())
	f.running, f.cancel = true, cancel
	go f.run(ctx, name, call)
}

// run executes the invocation on its own goroutine.
func (f *forwarded) run(ctx context.Context, name string, call *invoke.Invocation) {
	result, why := f.workers.call(ctx, name, call)
	var reply []byte
	switch {
	case why == absenceMissing:
		reply = binary.BigEndian.AppendUint16(nil, api.ErrorNotFound)
	case why == absenceBusy:
		reply = append(binary.BigEndian.AppendUint16(nil, api.ErrorBusy), messageBusy...)
	case why == absenceStarting:
		reply = append(binary.BigEndian.AppendUint16(nil, api.ErrorBusy), messageStarting...)
	case result.Errno != 0:
		reply = binary.BigEndian.AppendUint16(nil, deadlineErrno(result.Errno))
		reply = append(reply, result.Output[:min(len(result.Output), invoke.TextMax)]...)
	default:
		reply = invoke.AppendOutcome([]byte{0, 0}, result)
	}

	f.workers.config.Post(func() {
		f.cancel()
		f.workers.serving--
		f.running = false
		f.reply = reply
		if !f.over {
			f.Writable(f.stream)
		}
	})
}

// Writable implements stream.Endpoint.
func (f *forwarded) Writable(s *stream.Stream) {
	if len(f.reply) == 0 || f.over {
		return
	}
	n, err := s.Write(f.reply)
	f.reply = f.reply[n:]
	if err == nil && len(f.reply) == 0 {
		s.CloseWrite()
	}
}

// Closed implements stream.Endpoint. A running function completes, and its result is discarded.
func (f *forwarded) Closed(*stream.Stream, stream.Reason) {
	f.over = true
	switch {
	case f.running:
		f.cancel()
	case f.cancel == nil: // the invocation never started
		f.workers.serving--
	}
}
