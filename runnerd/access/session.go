package access

import (
	"fmt"
	"os"

	"colloid.net/internal/helper"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd/backend"
)

// Session is a connection from meshd, on which Attach commands are answered. Its methods must be called on the host's loop.
type Session struct {
	*helper.Session
	host      Host
	attaching int // descriptors that are being opened or sent
}

// NewSession wraps a new connection.
func (s *Server) NewSession(connection *helper.Session) *Session {
	return &Session{Session: connection, host: s.host}
}

// Admit returns an error if too many calls of Pass are in progress.
func (s *Session) Admit() error {
	if s.attaching >= attachesMax {
		return fmt.Errorf("%d attach requests are already in progress: close some (logs, exec, cp)", attachesMax)
	}
	return nil
}

// Pass opens and sends a descriptor on a new goroutine, because both steps can block. It then replies with the outcome.
func (s *Session) Pass(channel uint64, open func() (*os.File, error)) {
	s.attaching++
	go func() {
		file, err := open()
		if err == nil {
			err = s.SendFD(channel, file)
			file.Close()
		}

		s.host.Post(func() {
			s.attaching--
			s.Reply(channel, err)
		})
	}()
}

// Reply answers an Attach command. The reply is dropped if the session has ended or its ring is full, which meshd tolerates.
func (s *Session) Reply(channel uint64, err error) {
	answer := &runnerpb.Attached{Channel: channel}
	if err != nil {
		answer.Error = backend.Shorten(err.Error())
	}
	s.Send(&runnerpb.Event{Body: &runnerpb.Event_Attached{Attached: answer}})
}
