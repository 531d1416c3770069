package access

import (
	"context"
	"errors"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/ipc/attach"
	"colloid.net/runnerd/backend"
)

// attachPipe passes meshd the read end of a pipe and runs serve on the write end in a new goroutine. count tracks the
// open attachments of this kind.
func (s *Server) attachPipe(from *Session, channel uint64, count *int, serve func(*pipeSink) error) {
	*count++
	over := func() { s.host.Post(func() { *count-- }) }
	from.Pass(channel, func() (*os.File, error) {
		read, write, err := os.Pipe()
		if err != nil {
			over()
			return nil, err
		}

		ctx, cancel := context.WithCancel(context.Background())
		to := &pipeSink{context: ctx, file: write}
		go func() {
			defer over()
			defer cancel()
			defer write.Close()

			stop := make(chan struct{})
			defer close(stop)

			go func() { // do not wait for readers at shutdown
				select {
				case <-s.quit:
					cancel()
					write.Close()
				case <-stop:
				}
			}()
			if err := serve(to); err != nil && !errors.Is(err, errReaderGone) {
				_ = to.fail(err)
			}

			_ = to.flush()
		}()

		return read, nil
	})
}

// pipeSink buffers frames for a pipe whose reader may be slow.
type pipeSink struct {
	context context.Context
	file    *os.File
	buffer  []byte
	payload []byte
}

var errReaderGone = errors.New("the reader closed the stream")

const pipeBlock = 48 << 10 // with the last frame, it fits a pipe

func (p *pipeSink) frame(kind attach.Kind, payload []byte) error {
	p.buffer = attach.Append(p.buffer, kind, payload)
	if len(p.buffer) < pipeBlock {
		return nil
	}
	return p.flush()
}

func (p *pipeSink) flush() error {
	if len(p.buffer) == 0 {
		return nil
	}

	_, err := p.file.Write(p.buffer)
	p.buffer = p.buffer[:0]
	if err != nil {
		return errReaderGone
	}

	return nil
}

func (p *pipeSink) fail(err error) error {
	return p.frame(attach.KindFailed, []byte(backend.Shorten(err.Error())))
}

// Line implements logs.Sink.
func (p *pipeSink) Line(line attach.Line) error {
	p.payload = line.Append(p.payload[:0])
	return p.frame(attach.KindLine, p.payload)
}

// Present implements logs.Sink.
func (p *pipeSink) Present() error {
	if err := p.frame(attach.KindPresent, nil); err != nil {
		return err
	}
	return p.flush()
}

// Idle implements logs.Sink. It flushes buffered frames and detects a closed reader.
func (p *pipeSink) Idle() error {
	if err := p.flush(); err != nil {
		return err
	}
	return p.alive()
}

// alive returns errReaderGone if the read end is closed. Without it, only the next write would notice.
func (p *pipeSink) alive() error {
	raw, err := p.file.SyscallConn()
	if err != nil {
		return errReaderGone
	}

	gone := true
	_ = raw.Control(func(fd uintptr) {
		poll := []unix.PollFd{{Fd: int32(fd)}}
		n, err := unix.Poll(poll, 0)
		pollFailed := err != nil && err != unix.EINTR
		readerClosed := n > 0 && poll[0].Revents&unix.POLLERR != 0
		gone = pollFailed || readerClosed
	})
	if gone {
		return errReaderGone
	}

	return nil
}

// pause sleeps for d, or returns an error if the reader is gone.
func (p *pipeSink) pause(d time.Duration) error {
	for end := time.Now().Add(d); time.Now().Before(end); {
		if err := p.alive(); err != nil {
			return err
		}
		select {
		case <-p.context.Done():
			return errReaderGone
		case <-time.After(min(time.Until(end), 500*time.Millisecond)):
		}
	}

	return nil
}
