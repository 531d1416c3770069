package wasmproxy

import (
	"encoding/binary"
	"errors"
	"io"
	"slices"

	"colloid.net/ipc/invoke"
	"colloid.net/meshd/mesh/stream"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// Modules call other modules through colloid_stream_open. Each operation is a request (see ipc/invoke) that is answered
// on completion, so only one chunk is buffered and the stream window provides backpressure. Modules may open only
// StreamInvoke streams; the other types give operator access to instances.

// moduleStreamsMax is the share of the cell's 256 streams that modules may use.
const moduleStreamsMax = 64

// moduleStream is one stream of a module. It belongs to the reactor's goroutine.
type moduleStream struct {
	owner  *Proxy
	worker *worker
	conn   *invoke.Conn // the owning worker connection
	name   string       // target workload
	hosts  []wire.CellID
	stream *stream.Stream
	number uint16

	accepted bool
	over     bool          // Closed was called
	reason   stream.Reason // why it closed

	opening chan *invoke.Answer // pending operations, or nil; each has capacity 1
	reading chan *invoke.Answer
	limit   int // size of the pending read
	writing chan *invoke.Answer
	data    []byte // unsent data of the pending write
}

// streamRequest handles a worker's stream request. It runs on its own goroutine.
func (w *Proxy) streamRequest(to *worker, conn *invoke.Conn, request *invoke.Request) *invoke.Answer {
	done := make(chan *invoke.Answer, 1)
	w.config.Post(func() {
		w.mutex.Lock()
		current := to.conn == conn
		w.mutex.Unlock()
		if !current { // the connection's streams have already been closed
			done <- &invoke.Answer{Errno: invoke.ErrorGone}
			return
		}
		w.streamStep(to, conn, request, done)
	})

	select {
	case answer := <-done:
		return answer
	case <-w.config.Stopped:
		return &invoke.Answer{Errno: invoke.ErrorGone}
	}
}

// streamStep starts a stream operation and sends the result to done when it completes.
func (w *Proxy) streamStep(to *worker, conn *invoke.Conn, request *invoke.Request, done chan *invoke.Answer) {
	if request.Operation == invoke.OperationStreamOpen {
		w.openStream(to, conn, request, done)
		return
	}

	m := to.streams[request.Index]
	switch {
	case m == nil:
		done <- &invoke.Answer{Errno: invoke.ErrorNotFound}
	case request.Operation == invoke.OperationStreamRead && m.reading == nil:
		m.reading, m.limit = done, request.Limit()
		m.pumpRead()
	case request.Operation == invoke.OperationStreamWrite && m.writing == nil:
		m.writing, m.data = done, request.Value
		m.pumpWrite()
	case request.Operation == invoke.OperationStreamFinish && m.writing == nil:
		if !m.over {
			m.stream.CloseWrite()
		}
		done <- &invoke.Answer{}
	case request.Operation == invoke.OperationStreamClose:
		m.drop(stream.ReasonCanceled)
		done <- &invoke.Answer{}
	default: // a well-behaved worker waits for the previous operation
		done <- &invoke.Answer{Errno: invoke.ErrorBusy}
	}
}

// openStream opens a stream to another module. It prefers a local instance and otherwise tries up to forwardTries
// cells.
func (w *Proxy) openStream(to *worker, conn *invoke.Conn, request *invoke.Request, done chan *invoke.Answer) {
	name := bareName(request.Key)
	hosts := w.hosts(schema.PrefixWasm + name)
	errno := uint16(0)
	switch {
	case request.Index != invoke.StreamInvoke:
		errno = invoke.ErrorUnsupported
	case !schema.ValidWorkloadName(name):
		errno = invoke.ErrorInvalid
	case len(hosts) == 0:
		errno = invoke.ErrorNotFound
	case w.projectOf(name) != to.project:
		errno = invoke.ErrorPermission
	case len(to.streams) >= invoke.StreamsMax || w.streams >= moduleStreamsMax:
		errno = invoke.ErrorBusy
	}

	if errno != 0 {
		done <- &invoke.Answer{Errno: errno}
		return
	}

	if own := w.config.Cell.Self(); slices.Contains(hosts, own) {
		others := w.hostsFor(name)
		hosts = append([]wire.CellID{own}, others...)
		if len(others) > 0 && w.config.Workloads.Serves(name, own) < w.config.Workloads.Serves(name, others[0]) {
			hosts = others // prefer a ready remote instance to an unready local one
		}
	} else if others := w.hostsFor(name); len(others) > 0 {
		hosts = others
	}

	m := &moduleStream{
		owner: w, worker: to, conn: conn, name: name, hosts: hosts[:min(len(hosts), forwardTries)], opening: done,
	}
	for to.streams[m.number] != nil {
		m.number++
	}

	to.streams[m.number] = m
	w.streams++
	m.next(stream.ReasonNotFound)
}

// next tries the next cell, or fails with reason if none is left.
func (m *moduleStream) next(reason stream.Reason) {
	for len(m.hosts) > 0 {
		host := m.hosts[0]
		m.hosts = m.hosts[1:]
		opened, err := m.owner.config.Cell.Streams().Open(host, wire.StreamInvoke,
			[]byte(schema.PrefixWasm+m.name), nil, m)
		if err == nil {
			m.stream = opened
			return
		}

		reason = stream.ReasonBusy
	}

	m.end(reason)
	m.forget()
}

// end marks the stream as closed and completes its pending operations.
func (m *moduleStream) end(reason stream.Reason) {
	m.over, m.reason = true, reason
	errno := errnoOfReason(reason)
	if errno == 0 {
		errno = invoke.ErrorGone // for operations that can no longer complete
	}

	for _, waiting := range []*chan *invoke.Answer{&m.opening, &m.writing} {
		if *waiting != nil {
			*waiting <- &invoke.Answer{Errno: errno}
			*waiting = nil
		}
	}

	m.data = nil
	m.pumpRead()
}

// forget removes the stream from its worker.
func (m *moduleStream) forget() {
	if m.worker.streams[m.number] == m {
		delete(m.worker.streams, m.number)
		m.owner.streams--
	}
}

// drop aborts the stream.
func (m *moduleStream) drop(reason stream.Reason) {
	m.forget()
	if !m.over {
		m.hosts = nil
		m.end(reason)
		m.stream.Reset(reason)
	}
}

// endStreams aborts the streams of a closed connection.
func (w *Proxy) endStreams(of *worker, conn *invoke.Conn) {
	for _, m := range of.streams {
		if m.conn == conn {
			m.drop(stream.ReasonCanceled)
		}
	}
}

// pumpRead completes the pending read if there is data, EOF or an error.
func (m *moduleStream) pumpRead() {
	if m.reading == nil {
		return
	}

	answer := &invoke.Answer{}
	if m.over {
		answer.Errno = errnoOfReason(m.reason) // 0 with no data means EOF
	} else {
		block := make([]byte, m.limit)
		n, err := m.stream.Read(block)
		switch {
		case n > 0:
			answer.Value = block[:n]
		case err == nil:
			return // keep waiting
		case !errors.Is(err, io.EOF):
			answer.Errno = invoke.ErrorGone
		}
	}

	m.reading <- answer
	m.reading = nil
}

// pumpWrite completes the pending write once the stream has accepted all of it.
func (m *moduleStream) pumpWrite() {
	if m.writing == nil {
		return
	}

	answer := &invoke.Answer{}
	if m.over {
		answer.Errno = invoke.ErrorGone
	} else {
		n, err := m.stream.Write(m.data)
		m.data = m.data[n:]
		if err != nil {
			answer.Errno = invoke.ErrorGone
		} else if len(m.data) > 0 {
			return
		}
	}

	m.writing <- answer
	m.writing, m.data = nil, nil
}

// Accepted implements stream.Endpoint.
func (m *moduleStream) Accepted(*stream.Stream) {
	m.accepted = true
	if m.opening != nil {
		m.opening <- &invoke.Answer{Value: binary.BigEndian.AppendUint16(nil, m.number)}
		m.opening = nil
	}
}

// Readable implements stream.Endpoint.
func (m *moduleStream) Readable(*stream.Stream) { m.pumpRead() }

// Writable implements stream.Endpoint.
func (m *moduleStream) Writable(*stream.Stream) { m.pumpWrite() }

// Closed implements stream.Endpoint.
func (m *moduleStream) Closed(_ *stream.Stream, reason stream.Reason) {
	switch {
	case m.over: // the module has closed it
	case !m.accepted: // the invocation did not start there
		m.next(reason)
	default:
		m.end(reason)
	}
}

// errnoOfReason converts a close reason to an error number; a normal close is 0.
func errnoOfReason(reason stream.Reason) uint16 {
	switch reason {
	case stream.ReasonNone:
		return 0
	case stream.ReasonRefused:
		return invoke.ErrorPermission
	case stream.ReasonNotFound, stream.ReasonKind:
		return invoke.ErrorNotFound
	case stream.ReasonBusy, stream.ReasonSyncing:
		return invoke.ErrorBusy
	case stream.ReasonTimeout:
		return invoke.ErrorTimeout
	}

	return invoke.ErrorGone
}
