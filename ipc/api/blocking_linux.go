package api

import (
	"io"
	"net"
	"os"
	"runtime"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// blocking is a connection that uses blocking system calls. The runtime's poller adds a wakeup and often a thread
// handoff per request, which doubles the latency of a short command.
//
// One goroutine reads, writes and sets deadlines. Any goroutine may call Close.
type blocking struct {
	deadline time.Time
	// The current socket timeouts, cached to avoid system calls.
	readTimeout, writeTimeout time.Duration
	yielded                   time.Time // when Read last yielded to the scheduler

	mutex  sync.Mutex // guards the fields below
	fd     int
	users  int // goroutines currently in a system call
	closed bool
}

// newBlocking takes over a connection.
func newBlocking(connection *net.UnixConn) (*blocking, error) {
	defer connection.Close() // removes it from the poller

	raw, err := connection.SyscallConn()
	if err != nil {
		return nil, err
	}

	b := &blocking{fd: -1}
	failed := raw.Control(func(fd uintptr) { b.fd, err = unix.FcntlInt(fd, unix.F_DUPFD_CLOEXEC, 0) })
	if failed != nil {
		return nil, failed
	}
	if err != nil {
		return nil, os.NewSyscallError("fcntl", err)
	}
	if err := unix.SetNonblock(b.fd, false); err != nil {
		unix.Close(b.fd)
		return nil, os.NewSyscallError("fcntl", err)
	}

	return b, nil
}

// SetDeadline sets the deadline for future reads and writes. Zero means none.
func (b *blocking) SetDeadline(deadline time.Time) error {
	b.deadline = deadline
	return nil
}

// enter prevents the descriptor from being closed and reused during a system call.
func (b *blocking) enter() (fd int, err error) {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	if b.closed {
		return -1, net.ErrClosed
	}
	b.users++
	return b.fd, nil
}

func (b *blocking) leave() {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	b.users--
	if b.users == 0 && b.closed {
		unix.Close(b.fd)
	}
}

// Close closes the connection and interrupts any pending I/O.
func (b *blocking) Close() error {
	b.mutex.Lock()
	defer b.mutex.Unlock()

	if b.closed {
		return net.ErrClosed
	}

	b.closed = true
	_ = unix.Shutdown(b.fd, unix.SHUT_RDWR) // fails only if the peer has closed
	if b.users == 0 {
		unix.Close(b.fd)
	}

	return nil
}

// timeoutStep is the granularity of socket timeouts. Rounding lets consecutive commands reuse the setting.
const timeoutStep = time.Millisecond

// setTimeout sets a socket timeout from the deadline. known is the current setting; 0 means none.
func (b *blocking) setTimeout(fd, option int, known *time.Duration) error {
	left := time.Duration(0)
	if !b.deadline.IsZero() {
		left = time.Until(b.deadline)
		if left <= 0 {
			return os.ErrDeadlineExceeded
		}
		left = (left + timeoutStep - 1) / timeoutStep * timeoutStep
	}

	if left == *known {
		return nil
	}

	value := unix.NsecToTimeval(left.Nanoseconds())
	if err := unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, option, &value); err != nil {
		return os.NewSyscallError("setsockopt", err)
	}

	*known = left
	return nil
}

// yieldInterval is how often Read yields, so that the scheduler does not treat the goroutine as CPU-bound.
const yieldInterval = 5 * time.Millisecond

// Read implements io.Reader.
func (b *blocking) Read(p []byte) (int, error) {
	if len(p) == 0 {
		return 0, nil
	}

	fd, err := b.enter()
	if err != nil {
		return 0, err
	}
	defer b.leave()

	if now := time.Now(); now.Sub(b.yielded) >= yieldInterval {
		b.yielded = now
		runtime.Gosched()
	}

	for {
		if err := b.setTimeout(fd, unix.SO_RCVTIMEO, &b.readTimeout); err != nil {
			return 0, err
		}

		n, err := unix.Read(fd, p)
		switch {
		case err == unix.EINTR:
			continue // retry with the remaining timeout
		case err == unix.EAGAIN:
			return 0, os.ErrDeadlineExceeded
		case err != nil:
			return 0, os.NewSyscallError("read", err)
		case n == 0:
			return 0, io.EOF
		}

		return n, nil
	}
}

// Write implements io.Writer.
func (b *blocking) Write(p []byte) (written int, err error) {
	fd, err := b.enter()
	if err != nil {
		return 0, err
	}
	defer b.leave()

	for written < len(p) {
		if err := b.setTimeout(fd, unix.SO_SNDTIMEO, &b.writeTimeout); err != nil {
			return written, err
		}

		n, err := unix.SendmsgN(fd, p[written:], nil, nil, unix.MSG_NOSIGNAL)
		switch {
		case err == unix.EINTR:
			continue
		case err == unix.EAGAIN:
			return written, os.ErrDeadlineExceeded
		case err != nil:
			return written, os.NewSyscallError("sendmsg", err)
		}

		written += n
	}

	return written, nil
}
