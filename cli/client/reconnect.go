package client

import (
	"context"
	"time"
)

// reconnectsMax ends a step that loses every connection that it gets.
const reconnectsMax = 100

// Persist calls work, and repeats it whenever it has failed because the session's connection has broken. The session then has a new
// connection, possibly to another host of the cluster. Persist waits up to timeout for each of those, or for ever if that is 0.
//
// work must be safe to repeat, and no other goroutine may use the session meanwhile.
func (s *Session) Persist(ctx context.Context, timeout time.Duration, work func() error) error {
	for reconnects := 0; ; reconnects++ {
		err := work()
		if err == nil || ctx.Err() != nil || s.isLost || reconnects == reconnectsMax {
			return err
		}

		_, broken := s.Hello()
		if broken == nil {
			return err
		}

		s.App.Talk("warning: lost the connection to %s; connecting again", s.Path)
		if Retry(ctx, time.Second, timeout, s.reconnect) != nil {
			s.isLost = true
			return broken
		}
		s.App.Talk("connected to %s", s.Path)
	}
}

func (s *Session) reconnect() error {
	next, err := s.App.dial()
	if err != nil {
		return err
	}

	// Another host may not know of this command's last changes yet, and one that has restarted refuses until it has synced.
	if _, err := next.CatchUp(); err != nil {
		next.Close()
		return err
	}

	s.Close()
	*s = *next
	return nil
}
