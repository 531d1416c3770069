package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// uploadRateMin is the rate in bytes per second below which a request body eventually times out.
const uploadRateMin = 500

// ErrBody wraps the errors of reading a request body, which are the client's fault.
var ErrBody = errors.New("read request body")

// IsGRPC reports whether r is a native gRPC call, as opposed to gRPC-Web.
func IsGRPC(r *http.Request) bool {
	suffix, ok := strings.CutPrefix(r.Header.Get("Content-Type"), "application/grpc")
	return r.ProtoMajor == 2 && ok && !strings.HasPrefix(suffix, "-")
}

const (
	// bytesPerTimeout is how much a client must read on average in each ClientTimeout.
	bytesPerTimeout = 128 << 10
	// bufferedMax is the most that a client is assumed to have received but not yet read.
	bufferedMax = 16 << 20
)

// pace sets the deadlines of a response. A client that reads steadily can accept nothing for minutes, while it empties its
// buffers. So it has stalled only once it has had the time to read all that was sent.
type pace struct {
	timeout  time.Duration
	caughtUp time.Time // when the slowest acceptable client has read everything
}

// deadline returns the deadline for a write of n bytes.
func (p *pace) deadline(n int) time.Time {
	now := time.Now()
	perByte := p.timeout / bytesPerTimeout
	behind := max(p.caughtUp.Sub(now), 0) + time.Duration(n)*perByte

	p.caughtUp = now.Add(min(behind, bufferedMax*perByte))
	return p.caughtUp.Add(p.timeout)
}

// limitUnsent keeps the kernel from buffering megabytes for a client that reads nothing.
func limitUnsent(conn net.Conn) {
	socket, ok := conn.(syscall.Conn)
	if !ok {
		return
	}

	raw, err := socket.SyscallConn()
	if err != nil {
		return // it is closed
	}

	// Without the option, such a client only lasts longer.
	_ = raw.Control(func(fd uintptr) {
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, bytesPerTimeout)
	})
}

// responseGuard times out HTTP/2 clients that withhold flow control credit. clientConn covers HTTP/1.
type responseGuard struct {
	http.ResponseWriter
	control *http.ResponseController
	pace         // its timeout is 0 for HTTP/1
	last    bool // close the connection afterwards; the handler must call WriteHeader
}

func (g *responseGuard) Unwrap() http.ResponseWriter { return g.ResponseWriter }

func (g *responseGuard) arm(n int) { _ = g.control.SetWriteDeadline(g.deadline(n)) }
func (g *responseGuard) disarm()   { _ = g.control.SetWriteDeadline(time.Time{}) }

func (g *responseGuard) WriteHeader(status int) {
	if g.last && status >= http.StatusOK {
		g.Header().Set("Connection", "close")
	}
	g.ResponseWriter.WriteHeader(status)
}

func (g *responseGuard) Write(p []byte) (int, error) {
	if g.timeout != 0 {
		g.arm(len(p))
		defer g.disarm()
	}
	return g.ResponseWriter.Write(p)
}

func (g *responseGuard) FlushError() error {
	if g.timeout != 0 {
		g.arm(0)
		defer g.disarm()
	}
	return g.control.Flush()
}

// bodyGuard times out a slow request body. Waiting for the client uses up an allowance, and received bytes refill it.
// Time spent waiting for the backend does not count.
type bodyGuard struct {
	io.ReadCloser
	http2              bool
	timeout, allowance time.Duration

	mutex   sync.Mutex               // a transport may still read after the handler has returned
	control *http.ResponseController // nil once the body or the handler has finished
}

func guardBody(r *http.Request, control *http.ResponseController, timeout time.Duration) *bodyGuard {
	b := &bodyGuard{ReadCloser: r.Body, http2: r.ProtoMajor == 2, control: control, timeout: timeout, allowance: timeout}
	if !b.http2 {
		b.setDeadline(time.Now().Add(timeout)) // net/http itself reads a body that the handler ignores
	}
	return b
}

func (b *bodyGuard) setDeadline(t time.Time) {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	if b.control != nil {
		_ = b.control.SetReadDeadline(t)
	}
}

func (b *bodyGuard) finish() {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	b.control = nil
}

// linger delays the stream reset that follows an early HTTP/2 response. Some clients discard a response that arrives
// together with the reset.
func (b *bodyGuard) linger(ctx context.Context, response *responseGuard) {
	b.mutex.Lock()
	early := b.http2 && b.control != nil
	b.mutex.Unlock()
	if early && response.FlushError() == nil {
		select {
		case <-ctx.Done():
		case <-time.After(250 * time.Millisecond):
		}
	}
}

// Close does not block; net/http disposes of the rest of the body.
func (b *bodyGuard) Close() error { return nil }

func (b *bodyGuard) Read(p []byte) (int, error) {
	start := time.Now()
	b.setDeadline(start.Add(b.allowance))
	n, err := b.ReadCloser.Read(p)
	b.allowance = min(b.timeout, b.allowance-time.Since(start)+time.Duration(n)*time.Second/uploadRateMin)
	if b.http2 || err == io.EOF { // these deadlines would fire even without a pending Read
		b.setDeadline(time.Time{})
	}

	if err == io.EOF {
		b.finish()
	} else if err != nil {
		err = fmt.Errorf("%w: %v", ErrBody, err)
	}

	return n, err
}
