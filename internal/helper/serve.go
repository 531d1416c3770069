package helper

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"time"

	"google.golang.org/protobuf/proto"

	"colloid.net/internal/idle"
	"colloid.net/internal/service"
	"colloid.net/ipc/launch"
)

// Command is a helper's generated command message.
type Command interface {
	proto.Message
	GetSequence() uint64
}

// Handler is the helper's own logic. Calls are serialized (see Process.Do), and there is at most one session at a
// time. Leave writes to Process.Writer, and other slow work to goroutines:
// meshd reports a helper that blocks for 10 s as unresponsive.
type Handler[C Command] interface {
	// Connected starts a session. Send a hello and the full state.
	Connected(*Session)
	// Handle executes an untrusted command. An error closes the session, so return one only for a protocol violation,
	// and report refusals as events.
	Handle(*Session, C) error
	// Disconnected ends a session. Everything that the helper set up should keep working.
	Disconnected(*Session, error)
	// Tick is called every second, and soon after a Send failed. Refresh the policy and resend here.
	Tick()
}

const tickInterval = time.Second

// Serve accepts connections from meshd. It returns nil when ctx is cancelled, the launcher exits or the helper
// is not needed, and makes no Handler call after that.
func Serve[C Command](ctx context.Context, p *Process, h Handler[C]) error {
	next, source, err := p.listen()
	if err != nil {
		return err
	}
	defer source.Close()

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	go service.Notify(ctx, func() { p.Do(func() {}) })
	defer context.AfterFunc(ctx, func() { source.Close() })()
	defer p.Do(func() { p.session.end(errors.New("the helper is stopping")) })

	done := make(chan error, 1)
	go func() {
		for {
			conn, err := next()
			if err == nil {
				err = Attach(p, h, conn)
			} else if !errors.Is(err, launch.ErrMalformed) {
				done <- err
				return
			}

			if err != nil {
				slog.Warn("connection refused", "error", err)
			}

			p.Pace()
		}
	}()

	for {
		select {
		case <-idle.Next(tickInterval):
			p.Do(func() {
				p.Repair()
				h.Tick()
				if p.mayExit() {
					cancel()
				}
			})
		case <-p.restart:
			time.AfterFunc(service.RestartTimeout, cancel)
			p.Do(func() { p.session.announceRestart(cancel) })
		case <-p.release:
			if p.Release != nil {
				p.Release()
			}
			cancel()
		case err := <-done:
			if ctx.Err() != nil || errors.Is(err, io.EOF) {
				return nil
			}
			return fmt.Errorf("wait for meshd: %w", err)
		}
	}
}

// mayExit reports whether nobody needs the helper, and systemd would start it again. The silence gives the connection
// that has started the helper time to arrive.
func (p *Process) mayExit() bool {
	isUnused := p.listenFD >= 0 && p.session == nil && p.MeshdSilence() > tickInterval
	return isUnused && p.IsIdle != nil && p.IsIdle()
}

// listen opens the source of connections: the launcher socket or a listening socket.
func (p *Process) listen() (next func() (*net.UnixConn, error), source io.Closer, err error) {
	if p.launcherFD >= 0 {
		receiver, err := launch.NewReceiver(p.launcherFD)
		return func() (*net.UnixConn, error) {
			_, conn, err := receiver.Next()
			return conn, err
		}, receiver, err
	}

	file := os.NewFile(uintptr(p.listenFD), "listener")
	defer file.Close()

	listener, _ := net.FileListener(file)
	socket, ok := listener.(*net.UnixListener)
	if !ok {
		return nil, nil, fmt.Errorf("%w: descriptor %d is not a listening Unix socket", ErrMisconfigured, p.listenFD)
	}

	return socket.AcceptUnix, socket, nil
}
