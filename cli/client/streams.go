package client

import (
	"cmp"
	"errors"
	"io"
	"sync"
	"time"

	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/ipc/api"
	"colloid.net/ipc/attach"
)

// streamQueueSize is the number of chunks buffered per stream. A full queue applies backpressure to all streams on the
// connection.
const streamQueueSize = 8

// Multiplexer carries several streams over one connection to the daemon.
type Multiplexer struct {
	Connection *api.StreamConnection
	mutex      sync.Mutex
	streams    map[uint32]*Remote
	last       uint32
	Broken     error
	over       chan struct{} // closed once broken is set
}

// Remote is one stream. One goroutine may read while another writes.
type Remote struct {
	Of     *Multiplexer
	handle uint32
	pieces chan []byte   // closed at the end
	spare  chan []byte   // pieces that have been read, without which a download makes as much garbage as it receives
	piece  []byte        // the piece that is being read
	rest   []byte        // the unread part of piece
	quit   chan struct{} // closed by Close
	once   sync.Once
	err    error // valid once pieces is closed; nil after a clean close
}

// UsageStreamName replaces the workload key in usage streams, which cover a whole cell.
const UsageStreamName = "cell.usage"

// DialStreams opens a stream connection to the session's daemon.
func DialStreams(s *Session) (*Multiplexer, error) {
	connection, err := s.Dialer.Streams()
	if err != nil {
		return nil, exit.Errorf(exit.Unreachable, "%w", err)
	}
	m := &Multiplexer{Connection: connection, streams: map[uint32]*Remote{}, over: make(chan struct{})}
	go m.receive()
	return m, nil
}

// Ended reports whether the connection has closed. If so, m.broken holds the cause.
func (m *Multiplexer) Ended() bool {
	select {
	case <-m.over:
		return true
	default:
		return false
	}
}

func (m *Multiplexer) Close() { m.Connection.Close() }

func (m *Multiplexer) receive() {
	for {
		event, err := m.Connection.Next()
		if err != nil {
			m.mutex.Lock()
			defer m.mutex.Unlock()

			m.Broken = err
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
			case r.pieces <- append(r.emptyPiece(), event.Data...):
			case <-r.quit:
			}
		}

		if event.Closed || event.Fin {
			r.err = event.Err
			close(r.pieces)
		}
	}
}

// Open opens a stream to a cell and sends the request.
func (m *Multiplexer) Open(kind uint8, cell uint64, name string, grant []byte, request *attach.Request) (*Remote, error) {
	payload, err := request.Encode()
	if err != nil {
		return nil, exit.Errorf(exit.Usage, "%w", err)
	}
	return m.OpenRaw(kind, cell, name, grant, attach.Append(nil, attach.KindRequest, payload))
}

// OpenRaw opens a stream to a cell and sends the first bytes.
func (m *Multiplexer) OpenRaw(kind uint8, cell uint64, name string, grant, first []byte) (*Remote, error) {
	m.mutex.Lock()
	if m.Broken != nil {
		m.mutex.Unlock()
		return nil, m.Broken
	}

	m.last++
	r := &Remote{Of: m, handle: m.last, pieces: make(chan []byte, streamQueueSize), quit: make(chan struct{})}
	r.spare = make(chan []byte, streamQueueSize)
	m.streams[r.handle] = r
	m.mutex.Unlock()

	err := m.Connection.Open(api.StreamOpen{Handle: r.handle, Kind: kind, Cell: cell, Name: name, Grant: grant})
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
func (m *Multiplexer) reason(err error) error {
	select {
	case <-m.over:
		return m.Broken
	case <-time.After(reasonTimeout):
		return err
	}
}

func (r *Remote) emptyPiece() []byte {
	select {
	case piece := <-r.spare:
		return piece
	default:
		return nil
	}
}

// Read implements io.Reader. It returns as much as has arrived.
func (r *Remote) Read(p []byte) (n int, err error) {
	for n < len(p) && (n == 0 || r.hasUnread()) {
		if len(r.rest) == 0 && !r.nextPiece() {
			return n, cmp.Or(r.err, io.EOF)
		}

		copied := copy(p[n:], r.rest)
		r.rest = r.rest[copied:]
		n += copied
	}
	return n, nil
}

func (r *Remote) hasUnread() bool { return len(r.rest) > 0 || len(r.pieces) > 0 }

// nextPiece waits for data, and returns false at the end of the stream.
func (r *Remote) nextPiece() bool {
	piece, ok := <-r.pieces
	if !ok {
		return false
	}

	select {
	case r.spare <- r.piece[:0]:
	default:
	}
	r.piece, r.rest = piece, piece
	return true
}

// Write implements io.Writer.
func (r *Remote) Write(p []byte) (int, error) {
	if err := r.Of.Connection.Write(r.handle, p); err != nil {
		return 0, err
	}
	return len(p), nil
}

// CloseWrite closes the sending side.
func (r *Remote) CloseWrite() error { return r.Of.Connection.CloseWrite(r.handle) }

// Close closes the stream.
func (r *Remote) Close() {
	r.once.Do(func() {
		close(r.quit)
		_ = r.Of.Connection.Cancel(r.handle)
	})
}

// Refused is the error for a request that the remote cell rejected.
type Refused struct {
	Reason   string
	NotFound bool // the cell does not have the instance or the log
}

func (r *Refused) Error() string { return r.Reason }

// Next reads one frame; a refusal is an error.
func Next(reader *attach.Reader) (attach.Kind, []byte, error) {
	kind, payload, err := reader.Next()
	isRefusal := kind == attach.KindFailed || kind == attach.KindNotFound
	if err == nil && isRefusal {
		return kind, nil, &Refused{Reason: output.Printable(string(payload)), NotFound: kind == attach.KindNotFound}
	}
	return kind, payload, err
}

// DescribeStreamError formats the cause of an unexpected stream close.
func DescribeStreamError(err error) string {
	var reply *api.ReplyError
	var no *Refused
	switch {
	case errors.As(err, &no):
		return no.Reason
	case errors.As(err, &reply):
		return output.Printable(reply.Error())
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return "connection closed unexpectedly: runnerd on that host may have restarted"
	case err == nil:
		return "ended"
	}

	return output.Printable(err.Error())
}
