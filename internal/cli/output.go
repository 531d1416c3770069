package cli

import (
	"context"
	"errors"
	"io"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// output wraps standard output. It records the first error and discards later writes. Callers can ignore write errors
// because every command finishes by calling check.
type output struct {
	to      io.Writer
	failed  chan struct{} // closed at the first error
	columns int           // from $COLUMNS; see widthOf

	mutex sync.Mutex
	err   error
}

func newOutput(to io.Writer) *output { return &output{to: to, failed: make(chan struct{})} }

// Write implements io.Writer.
func (o *output) Write(p []byte) (int, error) {
	o.mutex.Lock()
	defer o.mutex.Unlock()
	if o.err != nil {
		return 0, o.err
	}
	n, err := o.to.Write(p)
	if err != nil {
		o.err = err
		close(o.failed)
	}
	return n, err
}

// while returns a context that is also cancelled when output fails. It is meant for read-only commands.
func (o *output) while(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		tick := time.NewTicker(readerPollInterval)
		defer tick.Stop()
		for {
			select {
			case <-o.failed:
				cancel()
				return
			case <-ctx.Done():
				return
			case <-tick.C:
				if o.readerLeft() {
					o.fail(unix.EPIPE)
				}
			}
		}
	}()
	return ctx, cancel
}

// readerPollInterval is how often an idle command checks whether its output was closed.
const readerPollInterval = time.Second

// readerLeft reports whether the other end of the output pipe, socket or terminal is closed.
func (o *output) readerLeft() (left bool) {
	file, ok := o.to.(*os.File)
	if !ok {
		return false
	}
	raw, err := file.SyscallConn()
	if err != nil {
		return false
	}
	_ = raw.Control(func(fd uintptr) {
		poll := []unix.PollFd{{Fd: int32(fd)}}
		n, err := unix.Poll(poll, 0)
		left = err == nil && n > 0 && poll[0].Revents&(unix.POLLERR|unix.POLLHUP) != 0
	})
	return left
}

// fail records err as a write error.
func (o *output) fail(err error) {
	o.mutex.Lock()
	defer o.mutex.Unlock()
	if o.err == nil {
		o.err = err
		close(o.failed)
	}
}

// flush collects write errors that some file systems report only on close.
func (o *output) flush() {
	file, ok := o.to.(*os.File)
	if !ok || o.err != nil {
		return
	}
	raw, err := file.SyscallConn()
	if err != nil {
		return
	}
	_ = raw.Control(func(fd uintptr) {
		if again, err := unix.FcntlInt(fd, unix.F_DUPFD_CLOEXEC, 0); err == nil {
			o.err = unix.Close(again)
		}
	})
}

// check combines the command's error with any output error. A write error fails the command, but a broken pipe prints
// no message.
func (o *output) check(err error) error {
	o.mutex.Lock()
	defer o.mutex.Unlock()
	o.flush()
	if o.err == nil {
		return err
	}
	var f *failure
	lines := []string(nil)
	if errors.As(err, &f) && !errors.Is(err, o.err) {
		lines = f.lines
	}
	if !errors.Is(o.err, unix.EPIPE) {
		lines = append(lines, "standard output: "+withoutPath(o.err))
	}
	return &failure{exit: ExitError, lines: lines, cause: o.err}
}
