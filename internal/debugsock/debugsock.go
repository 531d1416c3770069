// Package debugsock lets root change the log level of a running daemon and take its profiles.
//
// Each daemon listens on a Unix socket in its own directory, which is the one place that every sandbox lets it write. A
// connection carries one Request and one response, as JSON. The daemon answers outside its event loop, so a daemon that
// hangs can still be examined.
package debugsock

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"
)

const (
	socketName  = "debug.sock"
	requestMax  = 1 << 10
	responseMax = 128 << 20
	// timeout bounds an exchange, not counting the duration of a CPU profile.
	timeout = 30 * time.Second
)

// Request is a message to a daemon.
type Request struct {
	Level    *slog.Level   // the new log level, which lasts until the daemon exits
	Profile  string        // cpu, heap or goroutines
	Duration time.Duration // of a CPU profile
}

// response is a daemon's answer.
type response struct {
	Profile []byte // stack traces as text for goroutines, and otherwise in the format of pprof
	Error   string
}

// Call sends a request to the daemon that owns directory. If none runs, the error matches fs.ErrNotExist or
// unix.ECONNREFUSED. The daemon may be compromised, so the caller must not trust the text of the answer or of an error.
func Call(ctx context.Context, directory string, request Request) (profile []byte, err error) {
	ctx, cancel := context.WithTimeout(ctx, request.Duration+timeout)
	defer cancel()

	// The daemon could otherwise use a symbolic link to lead root to another socket.
	socket, err := os.OpenFile(filepath.Join(directory, socketName), unix.O_PATH|unix.O_NOFOLLOW, 0)
	if err != nil {
		return nil, err
	}
	defer socket.Close()

	conn, err := new(net.Dialer).DialContext(ctx, "unix", shortPath(socket))
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { conn.Close() })

	if err := json.NewEncoder(conn).Encode(request); err != nil {
		return nil, fmt.Errorf("send the request: %w", err)
	}

	var reply response
	if err := json.NewDecoder(io.LimitReader(conn, responseMax)).Decode(&reply); err != nil {
		return nil, fmt.Errorf("read the answer: %w", cmp.Or(ctx.Err(), err))
	}
	if reply.Error != "" {
		return nil, errors.New(reply.Error)
	}

	return reply.Profile, nil
}

// shortPath returns a name for an open file that fits the 108 bytes of a socket address.
func shortPath(file *os.File) string { return fmt.Sprintf("/proc/self/fd/%d", file.Fd()) }
