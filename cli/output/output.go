package output

import (
	"context"
	"io"
	"sync"
	"syscall"
	"time"
)

// Writer wraps standard output. It records the first error and discards later writes. Callers can ignore write errors
// because every command finishes by calling check.
type Writer struct {
	To      io.Writer
	failed  chan struct{} // closed at the first error
	Columns int           // from $COLUMNS; see WidthOf

	Mutex    sync.Mutex
	Err      error
	terminal *terminalFilter // nil unless To is a terminal
}

// NewWriter returns a Writer that writes to the given stream. If that is a terminal, the Writer removes the control
// sequences that do more than draw.
func NewWriter(to io.Writer) *Writer {
	o := &Writer{To: to, failed: make(chan struct{})}
	if IsTerminal(to) {
		o.terminal = new(terminalFilter)
		enableControlSequences(to)
	}
	return o
}

// Write implements io.Writer.
func (o *Writer) Write(p []byte) (int, error) {
	o.Mutex.Lock()
	defer o.Mutex.Unlock()

	if o.Err != nil {
		return 0, o.Err
	}

	n, err := o.write(p)
	if err != nil {
		o.Err = err
		close(o.failed)
	}

	return n, err
}

func (o *Writer) write(p []byte) (int, error) {
	if o.terminal == nil {
		return o.To.Write(p)
	}
	if _, err := o.To.Write(o.terminal.filter(p)); err != nil {
		return 0, err
	}
	return len(p), nil
}

// While returns a context that is also cancelled when output fails. It is meant for read-only commands.
func (o *Writer) While(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		tick := time.NewTicker(ReaderPollInterval) //nolint:forbidigo // it watches a local pipe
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
					o.fail(syscall.EPIPE)
				}
			}
		}
	}()

	return ctx, cancel
}

// ReaderPollInterval is how often an idle command checks whether its output was closed.
const ReaderPollInterval = time.Second

// fail records err as a write error.
func (o *Writer) fail(err error) {
	o.Mutex.Lock()
	defer o.Mutex.Unlock()
	if o.Err == nil {
		o.Err = err
		close(o.failed)
	}
}
