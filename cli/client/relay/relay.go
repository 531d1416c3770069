// Package relay carries the CLI's connections to a cell over a single byte stream, which ssh provides.
//
// The cell runs "colloid relay", which has the rights of the user who logged in and no others. It prints a greeting,
// and then both sides speak yamux. Each yamux stream starts with a request for a service and the reply to it.
//
// The client does not trust the cell: it accepts no streams, and bounds every message.
package relay

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync/atomic"
	"time"

	"colloid.net/ipc/operator"
	"github.com/hashicorp/yamux"
)

// greeting names the protocol and its version. It is a line of its own.
const greeting = "colloid-relay 1"

// Services that a stream can request.
const (
	serviceAPI     = "api"     // the stream continues as a connection to meshd's socket
	serviceRunnerd = "runnerd" // the client sends the upload, if any, and the cell sends each operator.Reply
)

// request is the first message of a stream.
type request struct {
	Service string            `json:"service"`
	Runnerd *operator.Request `json:"runnerd,omitempty"`
	Upload  bool              `json:"upload,omitempty"` // a file for runnerd follows the reply, compressed with DEFLATE
}

// reply answers a request. If Error is set, the stream ends.
type reply struct {
	Error string `json:"error,omitempty"`
}

// messageMax is the maximum size of a message in bytes.
const messageMax = 1 << 20

// writeMessage sends a JSON document after its length, which is a big-endian uint32.
func writeMessage(w io.Writer, document any) error {
	text, err := json.Marshal(document)
	if err != nil {
		return err
	}
	_, err = w.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(text))), text...))
	return err
}

// readMessage reads one message and nothing after it.
func readMessage(r io.Reader, document any) error {
	var size uint32
	if err := binary.Read(r, binary.BigEndian, &size); err != nil {
		return err
	}
	if size > messageMax {
		return fmt.Errorf("relay message of %d bytes exceeds the limit of %d", size, messageMax)
	}

	text := make([]byte, size)
	if _, err := io.ReadFull(r, text); err != nil {
		return err
	}

	return json.Unmarshal(text, document)
}

// windowSize is the number of unread bytes per stream. yamux renews the window when half of it is used, and that half
// covers all that OpenSSH keeps in flight for a session.
const windowSize = 4 << 20

// sessionConfig leaves the detection of a dead peer to ssh, because a ping of yamux can wait behind an upload.
func sessionConfig() *yamux.Config {
	config := yamux.DefaultConfig()
	config.AcceptBacklog = 16
	config.EnableKeepAlive = false
	config.ConnectionWriteTimeout = 5 * time.Minute
	config.MaxStreamWindowSize = windowSize
	config.LogOutput = io.Discard
	return config
}

// stream is a yamux stream that closes and times out like a socket.
type stream struct {
	*yamux.Stream
	closed atomic.Bool
}

// Read implements io.Reader.
func (s *stream) Read(p []byte) (int, error) {
	if s.closed.Load() {
		return 0, net.ErrClosed
	}
	n, err := s.Stream.Read(p)
	return n, s.socketError(err)
}

// Write implements io.Writer.
func (s *stream) Write(p []byte) (int, error) {
	if s.closed.Load() {
		return 0, net.ErrClosed
	}
	n, err := s.Stream.Write(p)
	return n, s.socketError(err)
}

func (s *stream) socketError(err error) error {
	switch {
	case err != nil && s.closed.Load():
		return net.ErrClosed
	case errors.Is(err, yamux.ErrTimeout):
		return os.ErrDeadlineExceeded
	}
	return err
}

// Close interrupts pending I/O, which the Close of yamux does not. It does not wait for a stalled link.
func (s *stream) Close() error {
	s.closed.Store(true)
	go s.Stream.Close()
	return s.SetDeadline(time.Now())
}

// join copies between a stream and a socket, and closes both when either side has finished.
func join(s *stream, socket net.Conn) {
	defer s.Close()
	defer socket.Close()

	go func() {
		_, _ = io.Copy(s, socket)
		_ = s.Stream.Close() // only the sending side; the peer answers by closing its own
	}()

	_, _ = io.Copy(socket, s)

	// If the socket was closed, the peer may have to finish a write before it reads the reason.
	_, _ = io.Copy(io.Discard, s)
}
