package relay

import (
	"bufio"
	"bytes"
	"cmp"
	"compress/flate"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync/atomic"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/ipc/operator"
	"github.com/hashicorp/yamux"
)

// Client is the CLI's end of a relay. It is safe for concurrent use.
type Client struct {
	session  *yamux.Session
	answered atomic.Pointer[time.Time] // when meshd last sent data; nil after a connection has failed
}

// ErrNoGreeting means that the link ended, or carried other text, where a relay was expected.
var ErrNoGreeting = errors.New("no relay answered")

// errLost means that the link failed during a request.
var errLost = errors.New("the SSH connection was lost")

// NewClient waits for the relay's greeting. The client owns link, even if NewClient fails.
func NewClient(link io.ReadWriteCloser) (*Client, error) {
	input := bufio.NewReader(link)
	if err := readGreeting(input); err != nil {
		link.Close()
		return nil, err
	}

	session, err := yamux.Client(struct {
		io.Reader
		io.WriteCloser
	}{input, link}, sessionConfig())
	if err != nil {
		link.Close()
		return nil, err
	}

	return &Client{session: session}, nil
}

// preambleLinesMax is the number of lines that a login script may print before the greeting.
const preambleLinesMax = 1000

func readGreeting(input *bufio.Reader) error {
	for range preambleLinesMax {
		line, err := input.ReadSlice('\n')
		switch {
		case string(line) == greeting+"\n":
			return nil
		case bytes.HasPrefix(line, []byte("colloid-relay ")):
			return fmt.Errorf("the host speaks %.30q and this client %q: install the same release on both", line, greeting)
		case err != nil && !errors.Is(err, bufio.ErrBufferFull):
			return ErrNoGreeting
		}
	}

	return ErrNoGreeting
}

// Close closes all streams and the link.
func (c *Client) Close() error { return c.session.Close() }

// Ping waits for an answer of the relay, or for the end of the link.
func (c *Client) Ping() error {
	_, err := c.session.Ping()
	return err
}

// openTimeout is how long the cell has to answer a request.
const openTimeout = 30 * time.Second

// open asks for a service, and waits for the answer.
func (c *Client) open(q request) (*stream, reply, error) {
	s, err := c.send(q)
	if err != nil {
		return nil, reply{}, err
	}

	answer, err := receiveAnswer(s)
	if err != nil {
		s.Close()
		return nil, answer, err
	}
	return s, answer, s.SetDeadline(time.Time{})
}

// send opens a stream with a request, and sets the deadline for the answer.
func (c *Client) send(q request) (*stream, error) {
	opened, err := c.session.OpenStream()
	if err != nil {
		return nil, errLost
	}

	s := &stream{Stream: opened}
	_ = s.SetDeadline(time.Now().Add(openTimeout)) // never fails
	if err := writeMessage(s, q); err != nil {
		s.Close()
		return nil, fmt.Errorf("%w: %w", errLost, err)
	}
	return s, nil
}

func receiveAnswer(s *stream) (answer reply, err error) {
	if err := readMessage(s, &answer); err != nil {
		return answer, fmt.Errorf("%w: %w", errLost, err)
	}
	if answer.Error != "" {
		return answer, errors.New(answer.Error)
	}
	return answer, nil
}

// Runnerd is like operator.Do for the cell's runnerd. It uploads file, if that is not nil, and reports the upload as
// progress.
func (c *Client) Runnerd(ctx context.Context, q operator.Request, file *os.File, each func(operator.Reply)) error {
	s, _, err := c.open(request{Service: serviceRunnerd, Runnerd: &q, Upload: file != nil})
	if err != nil {
		return err
	}
	defer s.Close()
	defer context.AfterFunc(ctx, func() { s.Close() })()

	if file != nil {
		if err := upload(s, file, each); err != nil {
			return cmp.Or(ctx.Err(), fmt.Errorf("upload: %w", err))
		}
	}

	for range repliesMax {
		var answer operator.Reply
		switch err := readMessage(s, &answer); {
		case err != nil:
			return cmp.Or(ctx.Err(), fmt.Errorf("%w: %w", errLost, err))
		case answer.Error != "":
			return &operator.RefusedError{Text: answer.Error, Usage: answer.Usage, Cause: answer.Cause}
		case answer.Done:
			return nil
		}

		each(answer)
	}

	return fmt.Errorf("runnerd sent more than %d replies", repliesMax)
}

const (
	// repliesMax allows for a day of progress reports.
	repliesMax = 1 << 20
	// uploadStep is the number of bytes between two progress reports.
	uploadStep = 1 << 20
)

func upload(to io.Writer, file *os.File, each func(operator.Reply)) error {
	info, err := file.Stat()
	if err != nil {
		return err
	}

	// The compressor writes a few hundred bytes at a time, and each write would become a frame.
	buffered := bufio.NewWriterSize(to, 64<<10)
	compressor, err := flate.NewWriter(buffered, flate.BestSpeed)
	if err != nil {
		return err
	}

	total := info.Size()
	for sent := int64(0); sent < total; sent += uploadStep {
		each(operator.Reply{Progress: &operator.Progress{Text: "sending", Bytes: sent, Total: total}})
		size := min(uploadStep, total-sent)
		if _, err := io.CopyN(compressor, io.NewSectionReader(file, sent, size), size); err != nil {
			return err
		}
	}

	if err := compressor.Close(); err != nil {
		return err
	}
	return buffered.Flush()
}

// ListenLoopback opens the local end of a forwarded port. It refuses an address that other machines could reach.
func ListenLoopback(address string) (net.Listener, error) {
	resolved, err := net.ResolveTCPAddr("tcp", address)
	if err != nil {
		return nil, err
	}
	if !resolved.IP.IsLoopback() {
		return nil, fmt.Errorf("%s is not a loopback address", address)
	}
	return net.Listen("tcp", resolved.String())
}

// ServeAPI makes a remote cell's API available at a local socket, until the result is closed. Only the socket's directory
// protects it.
func ServeAPI(path string, find func() (api.Dialer, error)) (io.Closer, error) {
	listener, err := net.Listen("unix", path)
	if err != nil {
		return nil, err
	}

	go func() {
		for {
			local, err := listener.Accept()
			if err != nil {
				return
			}
			go forwardAPI(local, find)
		}
	}()
	return listener, nil
}

func forwardAPI(local net.Conn, find func() (api.Dialer, error)) {
	defer local.Close()

	dial, err := find()
	if err != nil {
		return
	}

	remote, err := dial()
	if err != nil {
		return
	}

	go func() {
		_, _ = io.Copy(remote, local)
		remote.Close()
	}()
	_, _ = io.Copy(local, remote)
}
