package api

import (
	"bufio"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"syscall"
	"time"
)

// Streams are multiplexed over the API socket. The client sends STREAM_OPEN with a handle of its choice, and the daemon
// echoes it once the remote end accepts. Both sides then send STREAM_DATA and STREAM_CLOSE for that handle. There is no
// per-stream flow control: a slow reader blocks all streams on the connection, so queues stay bounded.

// Stream kinds, with the same values as on the wire.
const (
	StreamLogs    uint8 = 1
	StreamExec    uint8 = 2
	StreamMetrics uint8 = 3
	StreamVolume  uint8 = 4
	StreamInvoke  uint8 = 5
	StreamCopy    uint8 = 6
	StreamBlob    uint8 = 7
	StreamBackup  uint8 = 12
	StreamTraffic uint8 = 13
)

// StreamBackupAccept is the kind with which the backup unit waits for the next incoming stream of kind StreamBackup. The
// daemon sends that stream's name and a newline, and then connects the two. It is not a kind on the wire.
const StreamBackupAccept uint8 = 0xec

// Limits on streams over the API socket.
const (
	// ClientStreamsMax is how many streams one connection may carry.
	ClientStreamsMax = 64
	// StreamingClientsMax of ClientsMax connections may carry streams; the rest is kept for short commands.
	StreamingClientsMax = 96
	// StreamingReadersMax limits the streaming connections of all read-only users. StreamingUserMax limits those of
	// each user other than root and the daemon's.
	StreamingReadersMax = 48
	StreamingUserMax    = 32
	// StreamsReadersMax limits the streams of all read-only users, and StreamsReadersCellMax their streams to one cell.
	// Both are below the cell's own limits.
	StreamsReadersMax     = 96
	StreamsReadersCellMax = 48
	// StreamQueueMax is how many bytes the daemon buffers for a client before it stops reading its streams.
	StreamQueueMax = 256 << 10
	// StreamChunkMax is the maximum number of data bytes in a client's frame.
	StreamChunkMax = RequestMax - 4
	// StreamBatch is about how many bytes of frames each side moves in one system call.
	StreamBatch = 256 << 10
	// StreamSocketBuffer lets a socket take a batch while its reader works on the previous one.
	StreamSocketBuffer = 2 * StreamBatch
)

// ErrMalformedStream is returned for an invalid stream frame.
var ErrMalformedStream = errors.New("malformed stream request")

// StreamOpen is the payload of CodeStreamOpen from the client.
type StreamOpen struct {
	Handle uint32
	Kind   uint8
	Cell   uint64 // 0 selects any cell that runs Name, preferring this one
	Name   string // key of the workload, such as spread.web
	Grant  []byte // encoded grant.Grant for exec; may be empty
}

// Append encodes the request.
func (s *StreamOpen) Append(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint32(dst, s.Handle)
	dst = append(dst, s.Kind)
	dst = binary.BigEndian.AppendUint64(dst, s.Cell)
	dst = append(append(dst, byte(len(s.Name))), s.Name...)
	return append(append(dst, byte(len(s.Grant))), s.Grant...)
}

// ParseStreamOpen decodes a request. The grant points into the payload.
func ParseStreamOpen(payload []byte) (StreamOpen, error) {
	if len(payload) < 15 {
		return StreamOpen{}, ErrMalformedStream
	}

	s := StreamOpen{
		Handle: binary.BigEndian.Uint32(payload), Kind: payload[4], Cell: binary.BigEndian.Uint64(payload[5:]),
	}
	rest := payload[13:]

	name := int(rest[0])
	if len(rest) < 2+name {
		return StreamOpen{}, ErrMalformedStream
	}

	s.Name = string(rest[1 : 1+name])
	rest = rest[1+name:]
	if len(rest) != 1+int(rest[0]) || s.Kind == 0 || name == 0 {
		return StreamOpen{}, ErrMalformedStream
	}

	s.Grant = rest[1:]
	return s, nil
}

// Flags of STREAM_CLOSE.
const (
	StreamFin   uint8 = 1 // half-close
	StreamReset uint8 = 2 // close both directions
)

// StreamClose is the payload of CodeStreamClose in both directions. Only the daemon sets the errno and text, with
// StreamReset. Errno 0 is a clean close.
type StreamClose struct {
	Handle uint32
	Flag   uint8
	Errno  uint16
	Text   string
}

const closeTextMax = 1 << 10

// Append encodes s, truncating the text to 1 KiB.
func (s *StreamClose) Append(dst []byte) []byte {
	dst = append(binary.BigEndian.AppendUint32(dst, s.Handle), s.Flag)
	dst = binary.BigEndian.AppendUint16(dst, s.Errno)
	return append(dst, s.Text[:min(len(s.Text), closeTextMax)]...)
}

// ParseStreamClose decodes a StreamClose.
func ParseStreamClose(payload []byte) (StreamClose, error) {
	if len(payload) < 7 || len(payload) > 7+closeTextMax {
		return StreamClose{}, ErrMalformedStream
	}
	if flag := payload[4]; flag != StreamFin && flag != StreamReset {
		return StreamClose{}, ErrMalformedStream
	}

	return StreamClose{
		Handle: binary.BigEndian.Uint32(payload), Flag: payload[4],
		Errno: binary.BigEndian.Uint16(payload[5:]), Text: string(payload[7:]),
	}, nil
}

// AppendStreamData appends a whole frame of data.
func AppendStreamData(dst []byte, handle uint32, data []byte) []byte {
	dst = binary.BigEndian.AppendUint32(dst, uint32(CodeStreamData)<<24|uint32(4+len(data)))
	return append(binary.BigEndian.AppendUint32(dst, handle), data...)
}

// ExtendStreamData adds data to the frame of data that begins at dst[start:], which must be the last one.
func ExtendStreamData(dst []byte, start int, data []byte) []byte {
	binary.BigEndian.PutUint32(dst[start:], binary.BigEndian.Uint32(dst[start:])+uint32(len(data)))
	return append(dst, data...)
}

// StreamEvent is an event on one stream.
type StreamEvent struct {
	Handle uint32
	Opened bool   // the other end has accepted
	Data   []byte // valid until the next call of Next
	Fin    bool   // the other end has closed its sending side
	Closed bool   // the last event for this handle
	Err    error  // a *ReplyError, or nil for a clean close
}

// StreamConnection multiplexes streams. Only one goroutine may call Next; the other methods are safe for concurrent
// use.
type StreamConnection struct {
	input      *bufio.Reader
	connection net.Conn
	buffer     []byte
	mutex      sync.Mutex // serializes frame writes
	out        []byte
}

// DialStreams connects to the daemon's socket for streams.
func DialStreams(path string) (*StreamConnection, error) { return SocketDialer(path).Streams() }

// Streams opens a connection for streams.
func (d Dialer) Streams() (*StreamConnection, error) {
	connection, err := d()
	if err != nil {
		return nil, err
	}

	if socket, isLocal := connection.(*net.UnixConn); isLocal {
		_ = socket.SetWriteBuffer(StreamSocketBuffer) // a smaller one is only slower
	}
	return &StreamConnection{connection: connection, input: bufio.NewReaderSize(connection, StreamBatch)}, nil
}

// Open requests a stream, and Next reports the result. The caller must not reuse a handle.
func (c *StreamConnection) Open(open StreamOpen) error {
	if len(open.Name) > 255 || len(open.Grant) > 255 {
		return fmt.Errorf("stream to %q: name or grant longer than 255 bytes", open.Name)
	}
	return c.send(CodeStreamOpen, open.Append(nil))
}

// Write sends data, blocking while the receiver is not reading.
func (c *StreamConnection) Write(handle uint32, p []byte) error {
	for len(p) > 0 {
		c.mutex.Lock()
		c.out = c.out[:0]
		for len(p) > 0 && len(c.out) <= StreamBatch {
			n := min(len(p), StreamChunkMax)
			c.out = AppendStreamData(c.out, handle, p[:n])
			p = p[n:]
		}

		_, err := c.connection.Write(c.out)
		c.mutex.Unlock()
		if err != nil {
			return err
		}
	}

	return nil
}

// CloseWrite closes the sending side of a stream.
func (c *StreamConnection) CloseWrite(handle uint32) error {
	return c.send(CodeStreamClose, (&StreamClose{Handle: handle, Flag: StreamFin}).Append(nil))
}

// Cancel resets a stream.
func (c *StreamConnection) Cancel(handle uint32) error {
	return c.send(CodeStreamClose, (&StreamClose{Handle: handle, Flag: StreamReset}).Append(nil))
}

// Close closes the connection and all its streams.
func (c *StreamConnection) Close() error { return c.connection.Close() }

// SetReadDeadline sets the deadline for Next.
func (c *StreamConnection) SetReadDeadline(t time.Time) error { return c.connection.SetReadDeadline(t) }

func (c *StreamConnection) send(code Code, payload []byte) error {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	return WriteFrame(c.connection, byte(code), payload)
}

// Next waits for the next event. After an error other than *ReplyError, the connection is unusable.
func (c *StreamConnection) Next() (StreamEvent, error) {
	code, payload, err := ReadFrame(c.input, OutputQueueMax, c.buffer)
	if err == io.EOF || err == io.ErrUnexpectedEOF || errors.Is(err, syscall.ECONNRESET) {
		err = errors.New("the daemon has closed the connection")
	}
	if err != nil {
		return StreamEvent{}, err
	}

	c.buffer = payload[:0]
	if code == byte(Error) {
		return StreamEvent{}, parseError(payload)
	}
	if len(payload) < 4 {
		return StreamEvent{}, ErrMalformedStream
	}

	event := StreamEvent{Handle: binary.BigEndian.Uint32(payload)}
	switch Code(code) {
	case CodeStreamOpen:
		event.Opened = true
	case CodeStreamData:
		event.Data = payload[4:]
	case CodeStreamClose:
		end, err := ParseStreamClose(payload)
		if err != nil {
			return StreamEvent{}, err
		}
		event.Fin, event.Closed = end.Flag == StreamFin, end.Flag == StreamReset
		if end.Errno != 0 {
			event.Err = &ReplyError{Errno: end.Errno, Text: end.Text}
		}
	default:
		return StreamEvent{}, fmt.Errorf("frame %#x is unknown: the daemon may be a newer version", code)
	}

	return event, nil
}

// Stream is a stream with a connection of its own. One goroutine may read while another writes.
type Stream struct {
	connection *StreamConnection
	rest       []byte
	err        error
}

// OpenStream opens one stream. If the other end refuses it, Read returns the reason.
func (d Dialer) OpenStream(open StreamOpen) (*Stream, error) {
	connection, err := d.Streams()
	if err != nil {
		return nil, err
	}

	open.Handle = 0
	if err := connection.Open(open); err != nil {
		connection.Close()
		return nil, err
	}

	return &Stream{connection: connection}, nil
}

// Read implements io.Reader.
func (s *Stream) Read(p []byte) (int, error) {
	for len(s.rest) == 0 {
		if s.err != nil {
			return 0, s.err
		}

		event, err := s.connection.Next()
		s.rest = event.Data
		s.err = cmp.Or(err, event.Err)
		if s.err == nil && (event.Fin || event.Closed) {
			s.err = io.EOF
		}
	}

	n := copy(p, s.rest)
	s.rest = s.rest[n:]
	return n, nil
}

// Write implements io.Writer.
func (s *Stream) Write(p []byte) (int, error) {
	if err := s.connection.Write(0, p); err != nil {
		return 0, err
	}
	return len(p), nil
}

// Close aborts the stream. Data that the other end has not received yet is lost.
func (s *Stream) Close() error { return s.connection.Close() }
