package debugsock

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"runtime/pprof"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/service"
	"colloid.net/ipc/unixsock"
)

// Start answers root's requests on a socket in directory, which no other running daemon may own. stop ends any profile
// and closes the socket. A daemon can work without the socket, so a failure is only logged.
func Start(directory string) (stop func()) {
	listener, err := listen(directory)
	if err != nil {
		slog.Warn("cannot open the debugging socket", "directory", directory, "error", err)
		return func() {}
	}

	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() {
		for {
			conn, err := listener.AcceptUnix()
			switch {
			case errors.Is(err, net.ErrClosed):
				return
			case err != nil:
				time.Sleep(100 * time.Millisecond) // the process may be out of descriptors
			case fromRoot(conn):
				running.Go(func() { serve(ctx, conn) })
			default:
				conn.Close()
			}
		}
	})

	return func() {
		cancel()
		listener.Close()
		running.Wait()
	}
}

func listen(directory string) (*net.UnixListener, error) {
	parent, err := os.OpenFile(directory, unix.O_PATH, 0)
	if err != nil {
		return nil, err
	}
	defer parent.Close()

	path := filepath.Join(shortPath(parent), socketName)
	_ = os.Remove(path) // left by the previous process
	listener, err := net.ListenUnix("unix", &net.UnixAddr{Name: path})
	if err != nil {
		return nil, err
	}
	listener.SetUnlinkOnClose(false) // path is valid only while parent is open

	if err := os.Chmod(path, 0o600); err != nil {
		listener.Close()
		return nil, err
	}

	return listener, nil
}

// fromRoot reports whether the peer is root. The socket's mode alone would admit the daemon's own user, and a helper
// with CAP_DAC_OVERRIDE.
func fromRoot(conn *net.UnixConn) bool {
	peer, err := unixsock.PeerCredentials(conn)
	return err == nil && peer.UID == 0
}

func serve(ctx context.Context, conn net.Conn) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { conn.Close() })

	var request Request
	if err := json.NewDecoder(io.LimitReader(conn, requestMax)).Decode(&request); err != nil {
		return
	}

	// A client that hangs up ends its profile.
	go func() {
		_, _ = io.Copy(io.Discard, conn)
		cancel()
	}()

	_ = json.NewEncoder(conn).Encode(answer(ctx, request)) // the client reports a missing answer
}

func answer(ctx context.Context, request Request) response {
	if request.Level != nil {
		service.LogLevel.Set(*request.Level)
		slog.Info("root set the log level", "to", *request.Level)
	}

	var profile bytes.Buffer
	if request.Profile != "" {
		slog.Info("taking a profile for root", "type", request.Profile)
		if err := writeProfile(ctx, &profile, request); err != nil {
			return response{Error: err.Error()}
		}
	}

	return response{Profile: profile.Bytes()}
}

func writeProfile(ctx context.Context, out io.Writer, request Request) error {
	switch request.Profile {
	case "cpu":
		if err := pprof.StartCPUProfile(out); err != nil {
			return err
		}
		defer pprof.StopCPUProfile()

		select {
		case <-time.After(request.Duration):
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	case "heap":
		runtime.GC() // the profile describes the heap as of the last collection
		return pprof.WriteHeapProfile(out)
	case "goroutines":
		const asInPanic = 2
		return pprof.Lookup("goroutine").WriteTo(out, asInPanic)
	}

	return fmt.Errorf("unknown type of profile %q", request.Profile)
}
