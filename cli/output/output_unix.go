//go:build unix

package output

import (
	"io"
	"os"

	"golang.org/x/sys/unix"
)

// readerLeft reports whether the other end of the output pipe, socket or terminal is closed.
func (o *Writer) readerLeft() (left bool) {
	file, ok := o.To.(*os.File)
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

// Flush collects write errors that some file systems report only on close.
func (o *Writer) Flush() {
	file, ok := o.To.(*os.File)
	if !ok || o.Err != nil {
		return
	}

	raw, err := file.SyscallConn()
	if err != nil {
		return
	}

	_ = raw.Control(func(fd uintptr) {
		if again, err := unix.FcntlInt(fd, unix.F_DUPFD_CLOEXEC, 0); err == nil {
			o.Err = unix.Close(again)
		}
	})
}

// enableControlSequences does nothing, because a Unix terminal always interprets them.
func enableControlSequences(io.Writer) {}
