package api

import (
	"cmp"
	"fmt"
)

// Reply is the result of one command of [Client.DoAll], as [Client.Do] would return it.
type Reply struct {
	Payload []byte
	Err     error
}

// pipelineDepth returns how many commands may await their replies. The daemon disconnects a client whose unread replies
// exceed OutputQueueMax, and the value of a key can take an eighth of that.
func pipelineDepth(code Code) int {
	if code == CodeGet {
		return 8
	}
	return 64
}

// DoAll is like Do for several commands of one kind, but sends them without waiting for each reply. Unless the code is
// CodeGet, the replies must be short. The daemon runs the commands in order, and a refusal does not stop the later ones.
func (c *Client) DoAll(code Code, payloads [][]byte) []Reply {
	c.mutex.Lock()
	defer c.mutex.Unlock()

	replies := make([]Reply, len(payloads))
	var awaited []*Reply
	receive := func() {
		awaited[0].Payload, awaited[0].Err = c.receive(code)
		awaited = awaited[1:]
	}

	for i, payload := range payloads {
		if len(awaited) == pipelineDepth(code) {
			receive()
		}

		replies[i].Err = c.send(code, payload)
		if replies[i].Err == nil {
			awaited = append(awaited, &replies[i])
		}
	}

	for len(awaited) > 0 {
		receive()
	}
	return replies
}

// send writes a command. The caller holds the lock, and must call receive unless send fails.
func (c *Client) send(code Code, payload []byte) error {
	if len(payload) > code.RequestMax() {
		return fmt.Errorf("request of %d bytes is too large: the limit is %d", len(payload), code.RequestMax())
	}
	if c.broken != nil {
		return c.broken
	}
	if err := c.connection.SetWriteDeadline(c.deadline(code)); err != nil {
		return c.fail(err)
	}

	// A failure counts only once a read fails too, because the daemon may have sent an error before closing.
	if c.writeErr == nil {
		c.writeErr = WriteFrame(c.connection, byte(code), payload)
	}
	return nil
}

// receive waits for the reply to the oldest command that has none. The caller holds the lock.
func (c *Client) receive(code Code) ([]byte, error) {
	if c.broken != nil {
		return nil, c.broken
	}
	if err := c.connection.SetReadDeadline(c.deadline(code)); err != nil {
		return nil, c.fail(err)
	}

	reply, err := c.read()
	if err != nil && !isReply(err) {
		return nil, c.fail(cmp.Or(c.writeErr, err))
	}
	return reply, err
}
