package api

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"time"
)

// Unix groups that may use the API socket.
const (
	GroupRead  = "colloid"
	GroupWrite = "colloid-admin"
)

// ReplyMax is the maximum size of a reply in bytes.
const ReplyMax = 64 << 20

// DefaultTimeout is how long Do waits for the reply to an ordinary command.
const DefaultTimeout = 15 * time.Second

// HelperWait is how long a cell refuses requests with ErrorAgain because the helper that they need is starting. After that,
// the helper counts as down.
const HelperWait = 10 * time.Second

// ErrNotFound is returned by Do when the requested object does not exist.
var ErrNotFound = errors.New("not found")

// ReplyError is an ERROR reply. Its text is a complete message for the operator.
type ReplyError struct {
	Errno uint16
	Text  string
}

func (e *ReplyError) Error() string {
	if e.Errno == ErrorUnsigned {
		return e.Text + ": this cluster requires an operator's signature"
	}
	if e.Text == "" {
		return fmt.Sprintf("the daemon rejected the request with error %d", e.Errno)
	}
	return e.Text
}

// ConflictError means that a key changed after the writer read it. Entries holds the current values.
type ConflictError struct{ Entries Entries }

func (e *ConflictError) Error() string {
	return fmt.Sprintf("%s was modified concurrently: it now holds %d values", e.Entries.Key, len(e.Entries.Entries))
}

// Client is a connection to the daemon. It is safe for concurrent use and runs one command at a time.
type Client struct {
	// Timeout limits each command except Connect and Leave. Zero means DefaultTimeout; negative means no limit.
	Timeout time.Duration

	mutex      sync.Mutex // guards the fields below
	connection net.Conn
	input      *bufio.Reader
	broken     error
	writeErr   error // of the first command that could not be sent
}

// Dial connects to the daemon's socket.
func Dial(path string) (*Client, error) {
	connection, err := dial(path)
	if err != nil {
		return nil, err
	}
	return newClient(connection), nil
}

// Dialer opens a new connection to one daemon, locally or through a relay.
type Dialer func() (net.Conn, error)

// SocketDialer returns a Dialer for the daemon's socket.
func SocketDialer(path string) Dialer {
	return func() (net.Conn, error) {
		connection, err := dial(path)
		if err != nil {
			return nil, err
		}
		return connection, nil
	}
}

// Client opens a connection for commands.
func (d Dialer) Client() (*Client, error) {
	connection, err := d()
	if err != nil {
		return nil, err
	}
	return newClient(connection), nil
}

func dial(path string) (*net.UnixConn, error) {
	if err := CheckPath(path); err != nil {
		return nil, err
	}

	connection, err := net.DialTimeout("unix", path, 5*time.Second)
	switch {
	case err == nil:
		return connection.(*net.UnixConn), nil
	case errors.Is(err, os.ErrPermission):
		const joinCommand = "usermod -aG " + GroupRead + " USER"
		return nil, fmt.Errorf("%w for %s: run as root or join group %s (`%s`), and also %s to make "+
			"changes", os.ErrPermission, path, GroupRead, joinCommand, GroupWrite)
	case errors.Is(err, syscall.ENOENT), errors.Is(err, syscall.ECONNREFUSED):
		return nil, fmt.Errorf("no daemon is running at %s: start it with `colloid`", path)
	case errors.Is(err, syscall.EAGAIN):
		return nil, fmt.Errorf("the daemon at %s is not accepting connections: it may be stuck, so see its log", path)
	case errors.Is(err, syscall.EPROTOTYPE), errors.Is(err, syscall.ENOTSOCK):
		return nil, fmt.Errorf("%s is not a Colloid daemon's socket", path)
	}

	return nil, fmt.Errorf("cannot connect to %s: %w", path, err)
}

func newClient(connection net.Conn) *Client {
	return &Client{connection: connection, input: bufio.NewReader(connection)}
}

// Close closes the connection.
func (c *Client) Close() error { return c.connection.Close() }

// Err returns the failure that has made the client unusable, or nil.
func (c *Client) Err() error {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	return c.broken
}

// Do sends a command and returns the reply's payload. After an error other than ErrNotFound, *ConflictError or
// *ReplyError, the client is unusable.
func (c *Client) Do(code Code, payload []byte) ([]byte, error) {
	c.mutex.Lock()
	defer c.mutex.Unlock()

	if err := c.send(code, payload); err != nil {
		return nil, err
	}
	return c.receive(code)
}

// DoJSON is Do for replies that are JSON documents.
func (c *Client) DoJSON(code Code, payload []byte, document any) error {
	reply, err := c.Do(code, payload)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(reply, document); err != nil {
		return fmt.Errorf("cannot decode the daemon's reply; it may be a different version: %w", err)
	}
	return nil
}

func (c *Client) deadline(code Code) time.Time {
	timeout := c.Timeout
	if timeout == 0 {
		timeout = DefaultTimeout
	}
	if timeout < 0 || code == CodeConnect || code == CodeLeave {
		return time.Time{}
	}
	return time.Now().Add(timeout)
}

func (c *Client) fail(err error) error {
	switch {
	case errors.Is(err, os.ErrDeadlineExceeded):
		err = errors.New("the daemon does not answer")
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF), errors.Is(err, syscall.EPIPE),
		errors.Is(err, syscall.ECONNRESET):
		err = errors.New("the daemon has closed the connection")
	}

	c.broken = err
	return err
}

func isReply(err error) bool {
	var reply *ReplyError
	var conflict *ConflictError
	return errors.Is(err, ErrNotFound) || errors.As(err, &reply) || errors.As(err, &conflict)
}

// read collects the frames of one reply.
func (c *Client) read() ([]byte, error) {
	var whole []byte
	for {
		status, payload, err := ReadFrame(c.input, OutputQueueMax, nil)
		if err != nil {
			return nil, err
		}

		switch ReplyStatus(status) {
		case OK:
			if len(payload) == 0 {
				return whole, nil
			}
			if len(whole)+len(payload) > ReplyMax {
				return nil, fmt.Errorf("the reply is larger than %d bytes", ReplyMax)
			}
			whole = append(whole, payload...)
		case Error:
			return nil, parseError(payload)
		case NotFound:
			return nil, ErrNotFound
		case Conflict:
			return nil, parseConflict(payload)
		default:
			return nil, fmt.Errorf("reply status %d is unknown: the daemon may be a newer version", status)
		}
	}
}

func parseError(payload []byte) error {
	if len(payload) < 2 {
		return &ReplyError{Errno: ErrorIO}
	}
	return &ReplyError{Errno: uint16(payload[0])<<8 | uint16(payload[1]), Text: string(payload[2:])}
}

func parseConflict(payload []byte) error {
	var conflict ConflictError
	if err := json.Unmarshal(payload, &conflict.Entries); err != nil {
		return fmt.Errorf("cannot decode the daemon's reply: %w", err)
	}
	return &conflict
}
