package server

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"syscall"

	"golang.org/x/sys/unix"
)

// socketKey is the context key of the syscall.Conn below an HTTP/1 request.
type socketKey struct{}

func withSocket(ctx context.Context, conn net.Conn) context.Context {
	if framed, ok := conn.(*framedConn); ok {
		return context.WithValue(ctx, socketKey{}, framed.socket)
	}
	return ctx
}

// IsAbandoned reports whether the client of the request with this context has closed its connection. Unlike the context
// itself, it also knows while an HTTP/1 body is unread.
func IsAbandoned(ctx context.Context) bool {
	socket, ok := ctx.Value(socketKey{}).(syscall.Conn)
	if !ok {
		return false
	}

	raw, err := socket.SyscallConn()
	if err != nil {
		return true
	}

	var events int16
	err = raw.Control(func(fd uintptr) {
		polled := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLRDHUP}}
		_, err := unix.Poll(polled, 0)
		for err == unix.EINTR {
			_, err = unix.Poll(polled, 0)
		}
		events = polled[0].Revents
	})

	return err != nil || events != 0
}

// UnlessAbandoned returns the request's body, but withholds its end if the client has left. The close of a client waits
// behind the data that it has sent, so IsAbandoned learns of it only when most of a large body has been read.
func UnlessAbandoned(r *http.Request) io.ReadCloser {
	return abandonableBody{r.Body, r.Context()}
}

type abandonableBody struct {
	io.ReadCloser
	ctx context.Context
}

// Read relies on net/http, which returns io.EOF together with the last bytes of a body of known length.
func (b abandonableBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if err == io.EOF && IsAbandoned(b.ctx) {
		return 0, fmt.Errorf("%w: the client has closed its connection", ErrBody)
	}
	return n, err
}
