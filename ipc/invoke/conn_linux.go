package invoke

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// writeTimeout is how long a send may block before the connection fails.
const writeTimeout = time.Second

// Conn is one end of the connection. One goroutine receives; any may send.
type Conn struct {
	socket *net.UnixConn
	raw    syscall.RawConn

	mutex sync.Mutex // guards the fields below
	frame []byte     // reused for sending
}

// Pair creates a connected pair; runnerd hands one end to the worker, the other to meshd.
func Pair() (one, other *os.File, err error) {
	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, nil, fmt.Errorf("invoke: socketpair: %w", err)
	}
	return os.NewFile(uintptr(ends[0]), "invoke"), os.NewFile(uintptr(ends[1]), "invoke"), nil
}

// Open wraps a SOCK_SEQPACKET socket. It takes ownership of file, even on error.
func Open(file *os.File) (*Conn, error) {
	defer file.Close() // FileConn duplicates the descriptor

	raw, err := file.SyscallConn()
	if err != nil {
		return nil, err
	}

	kind, option := 0, error(nil)
	if err := raw.Control(func(fd uintptr) {
		kind, option = unix.GetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_TYPE)
	}); err != nil || option != nil || kind != unix.SOCK_SEQPACKET {
		return nil, errors.New("invoke: the descriptor is not a SOCK_SEQPACKET socket")
	}

	conn, err := net.FileConn(file)
	if err != nil {
		return nil, fmt.Errorf("invoke: %w", err)
	}

	socket, ok := conn.(*net.UnixConn)
	if !ok {
		conn.Close()
		return nil, errors.New("invoke: the descriptor is not a unix socket")
	}

	c := &Conn{socket: socket}
	c.raw, err = socket.SyscallConn()
	if err != nil {
		conn.Close()
		return nil, fmt.Errorf("invoke: %w", err)
	}

	return c, nil
}

// appender is implemented by all frame types.
type appender interface{ Append(dst []byte) []byte }

// Send sends one frame, blocking for up to a second. Any error is fatal to the connection.
func (c *Conn) Send(frame appender) error {
	c.mutex.Lock()
	defer c.mutex.Unlock()

	c.frame = frame.Append(c.frame[:0])
	if len(c.frame) > FrameMax {
		panic(fmt.Sprintf("invoke: invalid frame size of %d bytes", len(c.frame))) // prevented by the field limits
	}

	n, err := c.sendNow()
	if err == unix.EAGAIN || err == unix.EINTR {
		_ = c.socket.SetWriteDeadline(time.Now().Add(writeTimeout))
		n, err = c.socket.Write(c.frame)
	}
	if err == nil && n != len(c.frame) {
		err = io.ErrShortWrite
	}
	if err != nil {
		c.socket.Close()
	}

	return err
}

// sendNow tries a non-blocking send. Setting a deadline for every frame would wake the poller.
func (c *Conn) sendNow() (n int, err error) {
	if closed := c.raw.Write(func(fd uintptr) bool {
		n, err = unix.SendmsgN(int(fd), c.frame, nil, nil, unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
		return true
	}); closed != nil {
		return 0, closed
	}
	return n, err
}

// Receive reads and parses the next frame. The result aliases buffer, which must hold FrameMax+1 bytes. Any error is
// fatal to the connection.
func (c *Conn) Receive(buffer []byte) (any, error) {
	n, err := c.socket.Read(buffer[:FrameMax+1])
	if err == nil && n == 0 {
		err = io.EOF
	}

	var body any
	if err == nil {
		body, err = Parse(buffer[:n])
	}
	if err != nil {
		c.socket.Close()
		return nil, err
	}

	return body, nil
}

// Close closes the connection. It is idempotent and safe for concurrent use.
func (c *Conn) Close() error { return c.socket.Close() }
