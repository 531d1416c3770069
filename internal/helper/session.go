package helper

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"colloid.net/internal/audit"
	"colloid.net/ipc/ring"
	"colloid.net/ipc/unixsock"
)

const (
	sendRetry = 20 * time.Millisecond
	// acknowledgeEvery bounds the commands that a busy helper executes without acknowledging them.
	acknowledgeEvery = 32
)

// Session is one connection from meshd. Except for SendFD, call its methods only from a Handler method or inside
// Process.Do.
type Session struct {
	process      *Process
	link         *ring.Link
	source       audit.Source // its Sequence is the last command's
	acknowledged uint64
	retrying     bool
	tick         func()
	exit         func() // set while a restart waits for meshd
	disconnected func(*Session, error)
}

// Attach checks the peer of conn and makes it the session, replacing the previous one. It takes ownership of conn.
// Serve calls it; tests may call it with one end of a socket pair.
func Attach[C Command](p *Process, h Handler[C], conn *net.UnixConn) error {
	s := &Session{process: p, tick: h.Tick, disconnected: h.Disconnected}
	if err := s.open(conn); err != nil {
		conn.Close()
		return err
	}

	p.Do(func() {
		p.session.end(errors.New("replaced by a new connection"))
		p.session = s
		s.Audit("connect", nil)
		h.Connected(s)
	})

	go func() { s.link.WaitHangup(); s.link.Close() }()
	go func() {
		err := receive(s, h)
		s.link.Close()
		p.Do(func() { s.end(err) })
	}()

	return nil
}

func (s *Session) open(conn *net.UnixConn) error {
	if kind := conn.LocalAddr().Network(); kind != "unix" {
		return fmt.Errorf("got a %s socket, want a Unix stream", kind)
	}

	peer, err := unixsock.PeerCredentials(conn)
	if err != nil {
		return err
	}

	s.source = audit.Source{UID: peer.UID, PID: peer.PID}
	// A socket pair carries the launcher's UID, which is root or the helper's own.
	if peer.UID != 0 && peer.UID != s.process.meshdUID && int(peer.UID) != os.Geteuid() {
		s.process.Audit.Denied(s.source, "connect", "wrong uid")
		return fmt.Errorf("uid %d is not meshd's user", peer.UID)
	}

	s.link, err = ring.Create(conn)
	return err
}

func (s *Session) current() bool { return s != nil && s.process.session == s }

func (s *Session) end(cause error) {
	if !s.current() {
		return
	}

	s.process.session = nil
	s.link.Close()
	s.process.Audit.Record(s.source, "disconnect", cause.Error())
	s.disconnected(s, cause)
	if s.exit != nil {
		s.exit()
	}
}

// announceRestart calls exit once meshd has prepared the cluster, or at once if meshd cannot be asked.
func (s *Session) announceRestart(exit func()) {
	if !s.current() {
		exit()
		return
	}

	isSent := s.link.Send(ring.Marshal(ring.Restart, nil))
	if isSent {
		s.exit = exit
	} else {
		exit()
	}
}

// receive executes one command at a time, so a flood waits in the ring.
func receive[C Command](s *Session, h Handler[C]) error {
	buffer := make([]byte, ring.RecordMax)
	for unacknowledged := 0; ; {
		n, ok, err := s.link.Receive(buffer)
		if err != nil {
			return err
		}

		drained := !ok && unacknowledged > 0
		if drained || unacknowledged == acknowledgeEvery {
			s.process.Do(s.acknowledge)
			unacknowledged = 0
		}
		if !ok {
			s.link.Wait(-1)
			continue
		}

		command, empty, err := ring.Unmarshal[C](buffer[:n])
		if err != nil {
			return err
		}

		err = ring.ErrClosed
		s.process.Do(func() {
			if command.GetSequence() == ring.Restart && s.exit != nil {
				err = nil
				s.exit()
				return
			}

			err = s.advance(command.GetSequence())
			if err == nil && !empty {
				logCommand(command)
				err = h.Handle(s, command)
			}
		})
		if err != nil {
			return err
		}

		unacknowledged++
		s.process.Pace()
	}
}

func (s *Session) advance(sequence uint64) error {
	if !s.current() {
		return ring.ErrClosed
	}
	if sequence != s.source.Sequence+1 {
		return fmt.Errorf("command has sequence %d, expected %d", sequence, s.source.Sequence+1)
	}
	s.source.Sequence = sequence
	s.process.heard.Store(int64(time.Since(started)))
	return nil
}

func (s *Session) acknowledge() {
	if s.acknowledged != s.source.Sequence {
		s.Send(nil)
	}
}

// Send sends an event without blocking. It returns false if s is nil or has ended, or if the ring is full, in which
// case Handler.Tick follows shortly. It panics if the event is larger than ring.MessageMax.
func (s *Session) Send(event proto.Message) bool {
	if !s.current() {
		return false
	}
	if s.link.Send(ring.Marshal(s.source.Sequence, event)) {
		s.acknowledged = s.source.Sequence
		return true
	}
	if !s.retrying {
		s.retrying = true
		time.AfterFunc(sendRetry, func() { s.process.Do(s.retry) })
	}

	return false
}

func (s *Session) retry() {
	s.retrying = false
	if s.current() {
		s.tick()
		s.acknowledge()
	}
}

// SendFD answers meshd's helperlink.Link.RequestFD. The caller still owns file. SendFD may be called from any
// goroutine. It blocks for up to a second if meshd does not read, and then closes the session.
func (s *Session) SendFD(tag uint64, file *os.File) error { return s.link.SendDescriptor(tag, file) }

// Source identifies the peer and its latest command, for the audit log.
func (s *Session) Source() audit.Source { return s.source }

// Audit logs the decision on an action of the current command: allowed if refusal is nil. Log changes, not
// repetitions: meshd is slowed to 50 allowed actions per second after a burst of 500.
func (s *Session) Audit(action string, refusal error) {
	if refusal != nil {
		s.process.Audit.Denied(s.source, action, refusal.Error())
		return
	}
	s.process.Audit.Record(s.source, action, "allowed")
}

// Close drops the connection. Handler.Disconnected follows later.
func (s *Session) Close() { s.link.Close() }

// logCommand logs which fields a command has. Their values may be secret.
func logCommand(command Command) {
	if !slog.Default().Enabled(context.Background(), slog.LevelDebug) {
		return
	}

	var fields []string
	for field := range command.ProtoReflect().Range {
		if field.Name() != "sequence" {
			fields = append(fields, string(field.Name()))
		}
	}
	slog.Debug("received a command from meshd", "sequence", command.GetSequence(), "fields", strings.Join(fields, ","))
}
