package cli

import (
	"errors"
	"io"
	"sync"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/ipc/attach"
)

// streamQueueSize is the number of chunks buffered per stream. A full queue applies backpressure to all streams on the
// connection.
const streamQueueSize = 8

// multiplexer carries several streams over one connection to the daemon.
type multiplexer struct {
	connection *api.StreamConnection
	mutex      sync.Mutex
	streams    map[uint32]*remote
	last       uint32
	broken     error
	over       chan struct{} // closed once broken is set
}

// remote is one stream. One goroutine may read while another writes.
type remote struct {
	of     *multiplexer
	handle uint32
	pieces chan []byte // closed at the end
	rest   []byte
	quit   chan struct{} // closed by Close
	once   sync.Once
	err    error // valid once pieces is closed; nil after a clean close
}

// dialStreams opens a stream connection to the session's daemon.
func dialStreams(s *session) (*multiplexer, error) {
	connection, err := api.DialStreams(s.path)
	if err != nil {
		return nil, fail(ExitUnreachable, "%w", err)
	}
	m := &multiplexer{connection: connection, streams: map[uint32]*remote{}, over: make(chan struct{})}
	go m.receive()
	return m, nil
}

// ended reports whether the connection has closed. If so, m.broken holds the cause.
func (m *multiplexer) ended() bool {
	select {
	case <-m.over:
		return true
	default:
		return false
	}
}

func (m *multiplexer) close() { m.connection.Close() }

func (m *multiplexer) receive() {
	for {
		event, err := m.connection.Next()
		if err != nil {
			m.mutex.Lock()
			defer m.mutex.Unlock()
			m.broken = err
			close(m.over)
			for handle, r := range m.streams {
				delete(m.streams, handle)
				r.err = err
				close(r.pieces)
			}
			return
		}
		m.mutex.Lock()
		r := m.streams[event.Handle]
		if event.Closed || event.Fin { // the stream's last event
			delete(m.streams, event.Handle)
		}
		m.mutex.Unlock()
		if r == nil {
			continue
		}
		if len(event.Data) > 0 {
			select {
			case r.pieces <- append([]byte(nil), event.Data...):
			case <-r.quit:
			}
		}
		if event.Closed || event.Fin {
			r.err = event.Err
			close(r.pieces)
		}
	}
}

// open opens a stream to a cell and sends the request.
func (m *multiplexer) open(kind uint8, cell uint64, name string, grant []byte, request *attach.Request) (*remote, error) {
	payload, err := request.Encode()
	if err != nil {
		return nil, fail(ExitUsage, "%w", err)
	}
	return m.openRaw(kind, cell, name, grant, attach.Append(nil, attach.KindRequest, payload))
}

// openRaw opens a stream to a cell and sends the first bytes.
func (m *multiplexer) openRaw(kind uint8, cell uint64, name string, grant, first []byte) (*remote, error) {
	m.mutex.Lock()
	if m.broken != nil {
		m.mutex.Unlock()
		return nil, m.broken
	}
	m.last++
	r := &remote{of: m, handle: m.last, pieces: make(chan []byte, streamQueueSize), quit: make(chan struct{})}
	m.streams[r.handle] = r
	m.mutex.Unlock()
	err := m.connection.Open(api.StreamOpen{Handle: r.handle, Kind: kind, Cell: cell, Name: name, Grant: grant})
	if err == nil {
		_, err = r.Write(first)
	}
	if err != nil {
		err = m.reason(err)
	}
	return r, err
}

// reasonTimeout is how long to wait for the daemon's error message after a failed write.
const reasonTimeout = time.Second

// reason returns the daemon's explanation for a failed write, or else err.
func (m *multiplexer) reason(err error) error {
	select {
	case <-m.over:
		return m.broken
	case <-time.After(reasonTimeout):
		return err
	}
}

// Read implements io.Reader.
func (r *remote) Read(p []byte) (int, error) {
	if len(r.rest) == 0 {
		piece, ok := <-r.pieces
		if !ok {
			if r.err != nil {
				return 0, r.err
			}
			return 0, io.EOF
		}
		r.rest = piece
	}
	n := copy(p, r.rest)
	r.rest = r.rest[n:]
	return n, nil
}

// Write implements io.Writer.
func (r *remote) Write(p []byte) (int, error) {
	if err := r.of.connection.Write(r.handle, p); err != nil {
		return 0, err
	}
	return len(p), nil
}

// CloseWrite closes the sending side.
func (r *remote) CloseWrite() error { return r.of.connection.CloseWrite(r.handle) }

// Close closes the stream.
func (r *remote) Close() {
	r.once.Do(func() {
		close(r.quit)
		_ = r.of.connection.Cancel(r.handle)
	})
}

// refused is the error for a request that the remote cell rejected.
type refused struct{ reason string }

func (r *refused) Error() string { return r.reason }

// next reads one frame; a refusal is an error.
func next(reader *attach.Reader) (attach.Kind, []byte, error) {
	kind, payload, err := reader.Next()
	if err == nil && kind == attach.KindFailed {
		return kind, nil, &refused{printable(string(payload))}
	}
	return kind, payload, err
}

// describeStreamError formats the cause of an unexpected stream close.
func describeStreamError(err error) string {
	var reply *api.ReplyError
	var no *refused
	switch {
	case errors.As(err, &no):
		return no.reason
	case errors.As(err, &reply):
		return printable(reply.Error())
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return "connection closed unexpectedly: runnerd on that cell may have restarted"
	case err == nil:
		return "ended"
	}
	return printable(err.Error())
}
