// Package packet sends JSON documents over a SOCK_SEQPACKET Unix socket. Each packet has one document of at most
// MessageMax bytes and at most one descriptor. runnerd uses it with its image subprocesses and with the CLI.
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
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/ipc/unixsock"
)

// MessageMax bounds one document in bytes. The kernel's default socket buffer holds three of them.
const MessageMax = 64 << 10

// descriptorsMax leaves space for surplus descriptors, so that they are detected and closed.
const descriptorsMax = 4

// ErrMalformed means that the peer violated the protocol.
var ErrMalformed = errors.New("packet: malformed message")

// Conn is one end of a connection.
type Conn struct {
	socket *net.UnixConn
	mutex  sync.Mutex // one sender at a time
	buffer []byte     // receive buffer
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
	text, err := json.Marshal(document)
	if err != nil {
		return fmt.Errorf("packet: %w", err)
	}
	if len(text) > MessageMax {
		return fmt.Errorf("packet: message of %d bytes exceeds the limit of %d", len(text), MessageMax)
	}

	var rights []byte
	if file != nil {
		rights = unix.UnixRights(int(file.Fd()))
	}

	c.mutex.Lock()
	defer c.mutex.Unlock()

	_, _, err = c.socket.WriteMsgUnix(text, rights, nil)
	return err
}

// Receive reads one document. file is nil when the packet carries none; the caller closes it. It returns io.EOF if the
// peer has closed, and ErrMalformed for an invalid packet.
func (c *Conn) Receive(document any) (file *os.File, err error) {
	if c.buffer == nil {
		c.buffer = make([]byte, MessageMax+1)
	}

	control := make([]byte, unix.CmsgSpace(descriptorsMax*4))
	n, controlLength, flags, _, err := c.socket.ReadMsgUnix(c.buffer, control)
	if err == nil && n == 0 && controlLength == 0 {
		err = io.EOF
	}
	if err != nil {
		return nil, err
	}

	descriptors, _ := unixsock.Descriptors(control[:controlLength])
	refuse := func(why string) (*os.File, error) {
		unixsock.Close(descriptors)
		return nil, fmt.Errorf("%w: %s", ErrMalformed, why)
	}

	switch {
	case flags&(unix.MSG_TRUNC|unix.MSG_CTRUNC) != 0 || n > MessageMax:
		return refuse("the message is too long")
	case len(descriptors) > 1:
		return refuse("the message carries more than one file descriptor")
	}

	if err := json.Unmarshal(c.buffer[:n], document); err != nil {
		return refuse(err.Error())
	}
	if len(descriptors) == 1 {
		unix.CloseOnExec(descriptors[0])
		file = os.NewFile(uintptr(descriptors[0]), "received")
	}

	return file, nil
}

// Credentials returns the credentials of the peer.
func (c *Conn) Credentials() (unixsock.Credentials, error) { return unixsock.PeerCredentials(c.socket) }
