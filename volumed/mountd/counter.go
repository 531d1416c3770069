package mountd

import (
	"bytes"
	"os"
	"strconv"

	"golang.org/x/sys/unix"
)

// counter reads a number from a file in sysfs. It keeps the file open, because opening costs many times as much as reading. That does not
// keep a file system mounted. The zero value is ready to use.
type counter struct {
	path string // empty unless fd is open
	fd   int    // not an os.File, which would join the runtime's poller
}

func (c *counter) read(path string) (uint64, error) {
	// The open file fails once its file system has been unmounted, although the next mount may have the same path.
	if c.path == path {
		if value, err := c.readOpen(); err == nil {
			return value, nil
		}
	}

	c.close()
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return 0, &os.PathError{Op: "open", Path: path, Err: err}
	}

	*c = counter{path: path, fd: fd}
	return c.readOpen()
}

func (c *counter) readOpen() (uint64, error) {
	var text [32]byte
	n, err := unix.Pread(c.fd, text[:], 0)
	if err != nil {
		return 0, &os.PathError{Op: "read", Path: c.path, Err: err}
	}
	return strconv.ParseUint(string(bytes.TrimSpace(text[:n])), 10, 64)
}

func (c *counter) close() {
	if c.path != "" {
		unix.Close(c.fd)
	}
	*c = counter{}
}
