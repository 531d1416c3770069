package relay

import (
	"compress/flate"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"

	"colloid.net/internal/trust"
	"colloid.net/ipc/api"
	"colloid.net/ipc/operator"
	"github.com/hashicorp/yamux"
)

// DefaultUploadDirectory is on a disk, whereas /tmp is often in memory.
const DefaultUploadDirectory = "/var/tmp"

// Server is the cell's end of a relay. Its functions are called concurrently.
type Server struct {
	// FindAPI locates meshd's socket, or explains why it is unusable.
	FindAPI func() (api.Dialer, error)
	// Runnerd sends a request to runnerd, like operator.Do.
	Runnerd func(ctx context.Context, q operator.Request, file *os.File, each func(operator.Reply)) error
	// UploadDirectory holds each upload, as an unlinked file, until runnerd has read it.
	UploadDirectory string
	// Operator, if set, limits the client to what the roster allows that key.
	Operator trust.Key
	// LockDirectory is shared by the user's servers, to bound their connections to meshd. If it is empty, nothing does.
	LockDirectory string
}

// Serve answers requests until the link ends or ctx is done.
func (v *Server) Serve(ctx context.Context, input io.Reader, output io.Writer) error {
	if _, err := io.WriteString(output, "\n"+greeting+"\n"); err != nil {
		return err
	}

	session, err := yamux.Server(struct {
		io.ReadCloser
		io.Writer
	}{io.NopCloser(input), output}, sessionConfig())
	if err != nil {
		return err
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	for {
		accepted, err := session.AcceptStreamWithContext(ctx)
		if err != nil { // the client has finished
			return nil
		}
		go v.serveStream(ctx, &stream{Stream: accepted})
	}
}

// Connect serves a client in this process, until that client is closed.
func (v *Server) Connect() (*Client, error) {
	near, far := net.Pipe()
	go func() {
		defer far.Close()
		_ = v.Serve(context.Background(), far, far) // the client notices a failure
	}()
	return NewClient(near)
}

func (v *Server) serveStream(ctx context.Context, s *stream) {
	defer s.Close()

	var q request
	if readMessage(s, &q) != nil {
		return
	}

	o, err := v.operator()
	if err != nil {
		_ = writeMessage(s, reply{Error: err.Error()})
		return
	}

	watching, stopWatching := context.WithCancel(ctx)
	defer stopWatching()
	go v.watchOperator(watching, o, func() { s.Close() })

	if o.Role == trust.RoleAdmin {
		v.serveService(ctx, s, q)
	} else {
		v.serveConfined(ctx, s, q, o)
	}
}

// serveService answers a request with all rights of the user.
func (v *Server) serveService(ctx context.Context, s *stream, q request) {
	var socket net.Conn
	var err error
	switch {
	case q.Service == serviceAPI:
		socket, err = v.dialAPI()
	case q.Service == serviceRunnerd && q.Runnerd != nil:
		v.serveRunnerd(ctx, s, q)
		return
	default:
		err = fmt.Errorf("this host has no service %.40q: upgrade it", q.Service)
	}

	if err != nil {
		_ = writeMessage(s, reply{Error: err.Error()})
		return
	}

	_ = writeMessage(s, reply{}) // join notices a failed stream
	join(s, socket)
}

func (v *Server) dialAPI() (net.Conn, error) {
	dial, err := v.FindAPI()
	if err != nil {
		return nil, err
	}
	return dial()
}

func (v *Server) serveRunnerd(ctx context.Context, s *stream, q request) {
	if q.Upload {
		// Only a user whom runnerd serves may use disk space, and any other should not have to wait for the upload.
		err := v.Runnerd(ctx, operator.Request{Operation: operator.OperationList}, nil, func(operator.Reply) {})
		if err != nil {
			_ = writeMessage(s, reply{Error: err.Error()})
			return
		}
	}

	if writeMessage(s, reply{}) != nil {
		return
	}

	var file *os.File
	var err error
	if q.Upload {
		file, err = v.receiveUpload(s)
		if err == nil {
			defer file.Close()
		}
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	drained := make(chan struct{})
	go func() { // the client closes the stream to cancel the request
		_, _ = io.Copy(io.Discard, s)
		cancel()
		close(drained)
	}()
	if err == nil {
		err = v.Runnerd(ctx, *q.Runnerd, file, func(r operator.Reply) { _ = writeMessage(s, r) })
	}

	last := operator.Reply{Done: err == nil}
	if err != nil {
		refused, ok := errors.AsType[*operator.RefusedError](err)
		last.Error = err.Error()
		last.Usage = ok && refused.Usage
		last.Cause = operator.CauseOf(err)
	}

	_ = writeMessage(s, last)
	<-drained // after a failed upload, the client reads the reason only once it has sent the rest
}

// uploadMax is the maximum size of an upload in bytes.
const uploadMax = 64 << 30

func (v *Server) receiveUpload(from io.Reader) (*os.File, error) {
	file, err := os.CreateTemp(v.UploadDirectory, "colloid-upload-")
	if err != nil {
		return nil, fmt.Errorf("store the upload: %w", err)
	}

	_ = os.Remove(file.Name())
	size, err := io.Copy(file, io.LimitReader(flate.NewReader(from), uploadMax+1))
	if size > uploadMax {
		err = fmt.Errorf("it is larger than %d GiB", uploadMax>>30)
	}
	if err == nil {
		_, err = file.Seek(0, io.SeekStart)
	}
	if err != nil {
		file.Close()
		host, _ := os.Hostname()
		return nil, fmt.Errorf("store the upload on %s: %w; --ssh selects another host", host, err)
	}

	return file, nil
}
