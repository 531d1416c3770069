package relay

import (
	"net"
	"sync"
	"time"
)

// answerLifetime is how long a sign of life from meshd suggests that it will accept another connection.
const answerLifetime = 250 * time.Millisecond

// ExpectAPI makes DialAPI assume for a moment that meshd accepts connections. It is for a caller that sends a request at once.
func (c *Client) ExpectAPI() { c.answered.Store(new(time.Now())) }

// DialAPI connects to the API socket of the cell's meshd. If meshd has just answered, DialAPI saves the round trip of the host's
// confirmation, and the first read reports a refusal.
func (c *Client) DialAPI() (net.Conn, error) {
	q := request{Service: serviceAPI}
	if answered := c.answered.Load(); answered == nil || time.Since(*answered) > answerLifetime {
		s, _, err := c.open(q)
		if err != nil {
			return nil, err
		}
		return &apiStream{stream: s, client: c, confirm: func() error { return nil }}, nil
	}

	s, err := c.send(q)
	if err != nil {
		return nil, err
	}

	confirm := func() error {
		_, err := receiveAnswer(s)
		return err
	}
	return &apiStream{stream: s, client: c, confirm: sync.OnceValue(confirm)}, s.SetDeadline(time.Time{})
}

// apiStream is a connection to meshd.
type apiStream struct {
	*stream
	client  *Client
	confirm func() error // waits for the host's answer to the request for this stream
}

// Read implements io.Reader.
func (s *apiStream) Read(p []byte) (n int, err error) {
	err = s.confirm()
	if err == nil {
		n, err = s.stream.Read(p)
	}

	if err == nil {
		s.client.ExpectAPI()
	} else if !s.closed.Load() {
		s.client.answered.Store(nil)
	}
	return n, err
}
