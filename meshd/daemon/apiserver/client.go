package apiserver

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"net"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/ipc/api"
	"colloid.net/ipc/unixsock"
)

// inputBuffer is large enough to read a typical request in one system call.
const inputBuffer = 4 << 10

// client is one connection.
type client struct {
	streamData []byte // the reader's buffer, without which an upload makes more garbage than it sends

	server     *Server
	connection *net.UnixConn
	raw        syscall.RawConn
	who        unixsock.Credentials
	may        level
	input      *bufio.Reader // input and limited are for the reader goroutine only
	limited    bool          // a read deadline is set

	mutex   sync.Mutex // guards the fields below
	ready   sync.Cond  // signaled when output or ended changes
	output  [][]byte   // queued replies, excluding the one being written
	waiting int        // bytes in output
	sending bool       // the writer goroutine is writing
	writing bool       // the reader goroutine is writing a reply directly
	ended   bool       // no more replies will be queued
	broken  bool       // the client can no longer receive replies
	busy    bool       // a request is being read or executed, or a reply written
	idle    time.Time  // when it last became idle
	streams streams
}

func newClient(s *Server, connection *net.UnixConn, who unixsock.Credentials, may level) *client {
	c := &client{
		server: s, connection: connection, who: who, may: may, idle: time.Now(),
		input: bufio.NewReaderSize(connection, inputBuffer),
	}
	c.ready.L = &c.mutex
	c.raw, _ = connection.SyscallConn() // nil if closed, which the first read reports
	return c
}

// idleSince returns when the client became idle, or zero if it is active.
func (c *client) idleSince() time.Time {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if c.busy || c.waiting > 0 || c.streamCountLocked() > 0 {
		return time.Time{}
	}
	return c.idle
}

func (c *client) setBusy(busy bool) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	c.busy = busy
	c.idle = time.Now()
}

// read is the reader goroutine. Queued replies are still sent after it returns.
func (c *client) read() {
	defer c.finish()
	defer c.cancelStreams()

	for {
		code, payload, err := c.next()
		if err != nil {
			c.explain(err)
			return
		}
		if api.Code(code) == api.CodeControlDial {
			c.relay(payload)
			return
		}

		if isStream(api.Code(code)) {
			ok := c.stream(api.Code(code), payload)
			c.setBusy(false)
			if !ok {
				return
			}
			continue
		}

		response := c.server.execute(&c.who, c.may, api.Code(code), payload)
		ok := c.queue(frame(response))
		c.setBusy(false)
		if !ok {
			return
		}
	}
}

// next reads a request. It waits indefinitely for the first byte and 5 seconds for the rest, so that a slow sender
// cannot hold a connection slot.
func (c *client) next() (code byte, payload []byte, err error) {
	if c.input.Buffered() == 0 && c.limited {
		c.limited = false
		if err := c.connection.SetReadDeadline(time.Time{}); err != nil {
			return 0, nil, err
		}
	}

	first, err := c.input.Peek(1)
	if err != nil {
		return 0, nil, err
	}

	limit := api.RequestMax
	if c.may >= levelWrite || c.may == levelEdge || c.may == levelBackup {
		limit = api.Code(first[0]).RequestMax()
	}

	c.setBusy(true)
	if !c.requestBuffered() {
		c.limited = true
		if err := c.connection.SetReadDeadline(time.Now().Add(c.server.options.requestTimeout)); err != nil {
			return 0, nil, err
		}
	}

	if api.Code(first[0]) != api.CodeStreamData {
		return api.ReadFrame(c.input, limit, nil)
	}

	// The next request is read only once a stream has taken this data.
	code, c.streamData, err = api.ReadFrame(c.input, limit, c.streamData)
	if err == nil && len(c.streamData) > inputBuffer {
		c.joinStreamData()
	}
	return code, c.streamData, err
}

// joinStreamData adds to streamData the frames for the same stream that have arrived after it. Each write to a stream takes
// a turn of the event loop.
func (c *client) joinStreamData() {
	c.input = bufio.NewReaderSize(c.input, 2*api.StreamBatch) // which changes nothing the second time

	const handleSize = 4
	for {
		waiting, _ := c.input.Peek(c.input.Buffered())
		code, payload, rest, err := api.ParseFrame(waiting, api.RequestMax)
		if err != nil || api.Code(code) != api.CodeStreamData || !bytes.HasPrefix(payload, c.streamData[:handleSize]) {
			return
		}

		c.streamData = append(c.streamData, payload[handleSize:]...)
		_, _ = c.input.Discard(len(waiting) - len(rest)) // cannot fail after Peek
	}
}

// requestBuffered reports whether a whole request has been read from the connection.
func (c *client) requestBuffered() bool {
	waiting, _ := c.input.Peek(c.input.Buffered())
	_, _, _, err := api.ParseFrame(waiting, api.RequestMax)
	return err == nil
}

// explain sends the client the reason for its disconnection, if useful.
func (c *client) explain(err error) {
	var timeout net.Error
	switch {
	case errors.Is(err, api.ErrFrameTooLarge):
		c.queue(api.AppendError(nil, api.ErrorInvalid, fmt.Sprintf("a request may have at most %d bytes", api.RequestMax)))
	case errors.As(err, &timeout) && timeout.Timeout():
		c.server.refusals.say(time.Now(), refusedSlow, &c.who, "was disconnected for sending its request too slowly")
		c.queue(api.AppendError(nil, api.ErrorTimeout, "the request did not arrive in time"))
	}
}

// queue enqueues a reply. It returns false if the client is gone or must be disconnected.
func (c *client) queue(reply []byte) bool {
	c.mutex.Lock()
	defer c.mutex.Unlock()

	reply = c.writeNow(reply)
	if len(reply) == 0 && !c.broken {
		return true
	}

	// Allow one large reply, but not a backlog.
	if len(c.output) > 0 && c.waiting+len(reply) > api.OutputQueueMax {
		c.server.refusals.say(time.Now(), refusedUnread, &c.who, "was disconnected for not reading replies")
		c.broken = true
	}
	if c.broken {
		c.connection.Close()
		return false
	}

	c.output = append(c.output, reply)
	c.waiting += len(reply)
	c.ready.Signal()
	return true
}

// writeNow tries a non-blocking write if no reply is queued, which avoids waking the writer goroutine. It returns the
// unwritten bytes. The caller holds the lock, which is released during the write; this is safe because only the reader
// goroutine queues replies.
func (c *client) writeNow(reply []byte) (rest []byte) {
	usable := c.raw != nil && !c.broken
	busy := c.writing || c.sending || c.hasOutput()
	if !usable || busy {
		return reply
	}

	c.writing = true
	c.mutex.Unlock()
	n, err := 0, error(nil)
	failed := c.raw.Write(func(fd uintptr) bool {
		n, err = unix.SendmsgN(int(fd), reply, nil, nil, unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
		return true
	})

	c.mutex.Lock()
	c.writing = false
	retryable := err == unix.EAGAIN || err == unix.EINTR
	if failed != nil || (err != nil && !retryable) {
		c.broken = true
		n = 0
	}
	if c.broken || len(c.streams.buffer) > 0 {
		c.ready.Signal()
	}

	return reply[max(n, 0):]
}

// hasOutput reports whether a reply or stream frames are queued. The caller holds the lock.
func (c *client) hasOutput() bool { return len(c.output) > 0 || len(c.streams.buffer) > 0 }

func (c *client) finish() {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	c.ended = true
	c.ready.Signal()
}

// write is the writer goroutine. It sends replies and stream frames, and closes the connection after the last reply.
func (c *client) write() {
	defer c.server.remove(c)
	defer c.connection.Close()

	for {
		reply, streamed, ok := c.take()
		if !ok {
			return
		}

		// Only replies have a write deadline; streams use backpressure. Clear it afterwards, or it would fail a later
		// writeNow.
		if !streamed {
			_ = c.connection.SetWriteDeadline(time.Now().Add(c.server.options.requestTimeout))
		}

		_, err := c.connection.Write(reply)
		if !streamed {
			_ = c.connection.SetWriteDeadline(time.Time{})
		}
		if c.written(reply, streamed, err) {
			c.resumeStreams()
		}

		if err != nil {
			c.cancelStreams()
			var timeout net.Error
			if errors.As(err, &timeout) && timeout.Timeout() {
				c.server.refusals.say(time.Now(), refusedUnread, &c.who, "was disconnected for not reading a reply")
			}
			return
		}
	}
}

// written records a completed write and reports whether blocked streams can resume.
func (c *client) written(reply []byte, streamed bool, err error) (resume bool) {
	c.mutex.Lock()
	defer c.mutex.Unlock()

	c.broken = c.broken || err != nil
	if !streamed {
		c.waiting -= len(reply)
		return false
	}

	c.streams.spare = reply[:0]
	resume, c.streams.blocked = c.streams.blocked, false
	return resume
}

// take waits for the next reply or batch of stream frames.
func (c *client) take() (data []byte, streamed, ok bool) {
	c.mutex.Lock()
	defer c.mutex.Unlock()

	c.sending = false
	for c.writing || c.awaitsOutput() {
		c.ready.Wait()
	}

	c.sending = true
	switch {
	case c.broken:
		return nil, false, false
	case len(c.output) > 0:
		data = c.output[0]
		c.output = c.output[1:]
		return data, false, true
	case len(c.streams.buffer) > 0 && !c.ended:
		data = c.streams.buffer
		c.streams.buffer = c.streams.spare
		c.streams.lastSink = nil
		return data, true, true
	}

	return nil, false, false
}

// awaitsOutput reports whether the connection is open and has nothing to send. The caller holds the lock.
func (c *client) awaitsOutput() bool { return !c.hasOutput() && !c.ended && !c.broken }
