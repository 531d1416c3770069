// Package packet sends JSON documents over a SOCK_SEQPACKET Unix socket. Each packet has one document of at most
// MessageMax bytes and may carry descriptors. runnerd uses it with its image subprocesses and with the CLI, and the
// volume daemons with each other.
//
// Send is safe for concurrent use; Receive is not. The peer is untrusted: an invalid packet is an error, and its
// descriptors are closed.
package packet

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"runtime"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/ipc/unixsock"
)

// MessageMax bounds one document in bytes. The kernel's default socket buffer holds three of them.
const MessageMax = 64 << 10

// ErrMalformed means that the peer violated the protocol.
var ErrMalformed = errors.New("packet: malformed message")

// Conn is one end of a connection.
type Conn struct {
	socket *net.UnixConn
	buffer []byte // receive buffer
}

// Pair creates a connected pair: a Conn, and the other end to be inherited by a child.
func Pair() (*Conn, *os.File, error) {
	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, fmt.Errorf("packet: socketpair: %w", err)
	}

	conn, err := Open(os.NewFile(uintptr(ends[0]), "packet"))
	if err != nil {
		unix.Close(ends[1])
		return nil, nil, err
	}

	return conn, os.NewFile(uintptr(ends[1]), "packet"), nil
}

// Open takes over a connected socket, as a child inherits it.
func Open(file *os.File) (*Conn, error) {
	defer file.Close() // FileConn works on a copy

	kind, err := unix.GetsockoptInt(int(file.Fd()), unix.SOL_SOCKET, unix.SO_TYPE)
	if err != nil || kind != unix.SOCK_SEQPACKET {
		return nil, errors.New("packet: the descriptor is not a SOCK_SEQPACKET socket")
	}

	conn, err := net.FileConn(file)
	if err != nil {
		return nil, fmt.Errorf("packet: %w", err)
	}

	return Over(conn)
}

// Over wraps a "unixpacket" connection.
func Over(conn net.Conn) (*Conn, error) {
	socket, ok := conn.(*net.UnixConn)
	if !ok || conn.LocalAddr().Network() != "unixpacket" {
		conn.Close()
		return nil, fmt.Errorf("packet: connection has type %s, expected unixpacket", conn.LocalAddr().Network())
	}
	return &Conn{socket: socket}, nil
}

// Dial connects to a listening socket.
func Dial(path string) (*Conn, error) {
	conn, err := net.DialTimeout("unixpacket", path, 5*time.Second)
	if err != nil {
		return nil, err
	}
	return Over(conn)
}

// Close closes the connection and unblocks Receive.
func (c *Conn) Close() error { return c.socket.Close() }

// Socket returns the underlying socket, for credentials and deadlines.
func (c *Conn) Socket() *net.UnixConn { return c.socket }

// Send sends a document and an optional descriptor. The caller keeps ownership of file.
func (c *Conn) Send(document any, file *os.File) error {
	if file == nil {
		return Write(c.socket, document)
	}
	defer runtime.KeepAlive(file)
	return Write(c.socket, document, int(file.Fd()))
}

// Receive reads one document. file is nil when the packet carries none; the caller closes it. It returns io.EOF if the
// peer has closed, and ErrMalformed for an invalid packet.
func (c *Conn) Receive(document any) (file *os.File, err error) {
	if c.buffer == nil {
		c.buffer = make([]byte, MessageMax)
	}

	descriptors, err := Read(c.socket, c.buffer, document, 1)
	if len(descriptors) == 0 {
		return nil, err
	}
	return os.NewFile(uintptr(descriptors[0]), "received"), nil
}

// Write sends a document and descriptors as one packet. The caller keeps ownership of the descriptors.
func Write(socket *net.UnixConn, document any, descriptors ...int) error {
	text, err := json.Marshal(document)
	if err != nil {
		return fmt.Errorf("packet: %w", err)
	}
	if len(text) > MessageMax {
		return fmt.Errorf("packet: message of %d bytes exceeds the limit of %d", len(text), MessageMax)
	}

	var rights []byte
	if len(descriptors) > 0 {
		rights = unix.UnixRights(descriptors...)
	}

	_, _, err = socket.WriteMsgUnix(text, rights, nil)
	return err
}

// Read receives one document that fits buffer, with at most descriptorsMax descriptors, which the caller must close. Its
// errors are those of Conn.Receive.
func Read(socket *net.UnixConn, buffer []byte, document any, descriptorsMax int) ([]int, error) {
	control := make([]byte, unix.CmsgSpace((descriptorsMax+1)*4)) // room to detect a surplus
	n, controlLength, flags, _, err := socket.ReadMsgUnix(buffer, control)
	if err != nil {
		return nil, err
	}
	if n == 0 && controlLength == 0 {
		return nil, io.EOF
	}

	descriptors, _ := unixsock.Descriptors(control[:controlLength])
	switch {
	case len(descriptors) > descriptorsMax:
		err = errors.New("the message carries too many file descriptors")
	case flags&(unix.MSG_TRUNC|unix.MSG_CTRUNC) != 0:
		err = errors.New("the message is too long")
	default:
		err = json.Unmarshal(buffer[:n], document)
	}

	if err != nil {
		unixsock.Close(descriptors)
		return nil, fmt.Errorf("%w: %v", ErrMalformed, err)
	}
	return descriptors, nil
}

// Credentials returns the credentials of the peer.
func (c *Conn) Credentials() (unixsock.Credentials, error) { return unixsock.PeerCredentials(c.socket) }
