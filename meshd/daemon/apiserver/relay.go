package apiserver

import (
	"context"
	"io"
	"time"

	"colloid.net/ipc/api"
)

// relayTimeout limits a relayed connection, which carries one request.
const relayTimeout = 2 * time.Minute

// relay serves api.CodeControlDial and returns when either side closes. A member sends nothing before the client's
// request, so its data cannot overtake the queued reply.
func (c *client) relay(key []byte) {
	dial := c.server.options.DialControl
	if c.may < levelRead || dial == nil || len(key) != 32 {
		c.queue(api.AppendError(nil, api.ErrorPermission, "this client may not connect to the control plane"))
		return
	}

	ctx, cancel := context.WithTimeout(c.server.context, relayTimeout)
	defer cancel()

	member, err := dial(ctx, [32]byte(key))
	if err != nil {
		c.queue(api.AppendError(nil, api.ErrorUnreachable, err.Error()))
		return
	}

	context.AfterFunc(ctx, func() {
		c.connection.Close()
		member.Close()
	})
	if c.connection.SetDeadline(time.Time{}) != nil || !c.queue(api.AppendFrame(nil, byte(api.OK), nil)) {
		return
	}

	go func() {
		defer cancel()
		_, _ = io.Copy(c.connection, member) // the client detects a truncated reply
	}()

	_, _ = io.Copy(member, c.input)
}
