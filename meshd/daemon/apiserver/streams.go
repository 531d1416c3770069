package apiserver

import (
	"encoding/binary"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/ipc/api"
)

// Sink delivers stream events to a client. Its methods do not block and are safe for concurrent use.
type Sink interface {
	// Opened reports that the peer accepted the stream.
	Opened()
	// Data queues a copy of p. If the queue is full it returns false, and Handle.Resume is called later.
	Data(p []byte) bool
	// Fin reports EOF from the peer.
	Fin()
	// Closed is the last call. errno is 0 for a normal close.
	Closed(errno uint16, text string)
}

// Handle is a client's stream. Its methods are called from the client's goroutines.
type Handle interface {
	// Write sends p and retains it until the returned channel is signaled, which also happens if the stream closes.
	// Calls must not overlap.
	Write(p []byte) <-chan struct{}
	// CloseWrite half-closes the stream.
	CloseWrite()
	// Cancel aborts the stream. Sink.Closed follows.
	Cancel()
	// Resume signals that Sink.Data may be called again.
	Resume()
}

// streams holds a client's open streams.
type streams struct {
	open    map[uint32]*sink
	buffer  []byte // outgoing frames: up to StreamQueueMax of data and closingMax of control frames
	spare   []byte
	blocked bool // a stream is waiting for buffer space

	// If the last frame in buffer has data, lastSink is its stream, and lastStart its offset.
	lastSink  *sink
	lastStart int
}

// appendData queues data. A stream delivers it in pieces of one datagram, so it extends the last frame if it can.
func (q *streams) appendData(s *sink, p []byte) {
	extendsLast := q.lastSink == s && len(q.buffer)-q.lastStart+len(p) <= api.StreamChunkMax
	if extendsLast {
		q.buffer = api.ExtendStreamData(q.buffer, q.lastStart, p)
		return
	}

	q.lastSink, q.lastStart = s, len(q.buffer)
	q.buffer = api.AppendStreamData(q.buffer, s.handle, p)
}

// sink implements Sink for one stream of a client.
type sink struct {
	client *client
	handle uint32
	cell   uint64 // target cell; 0 for any cell that runs the workload
	stream Handle
}

// frame appends one frame for the client. The client's mutex is held.
func (s *sink) frame(code api.Code, payload []byte) {
	c := s.client
	if c.broken {
		return
	}
	c.streams.buffer = api.AppendFrame(c.streams.buffer, byte(code), payload)
	c.streams.lastSink = nil
	c.ready.Signal()
}

// Opened implements Sink.
func (s *sink) Opened() {
	s.client.mutex.Lock()
	defer s.client.mutex.Unlock()
	s.frame(api.CodeStreamOpen, binary.BigEndian.AppendUint32(nil, s.handle))
}

// Data implements Sink.
func (s *sink) Data(p []byte) bool {
	c := s.client
	c.mutex.Lock()
	defer c.mutex.Unlock()

	if c.broken {
		return true // the client is gone; Cancel will follow
	}
	if len(c.streams.buffer)+len(p) > api.StreamQueueMax {
		c.streams.blocked = true
		return false
	}

	c.streams.appendData(s, p)
	c.ready.Signal()
	return true
}

// Fin implements Sink.
func (s *sink) Fin() {
	s.client.mutex.Lock()
	defer s.client.mutex.Unlock()
	s.frame(api.CodeStreamClose, (&api.StreamClose{Handle: s.handle, Flag: api.StreamFin}).Append(nil))
}

// Closed implements Sink.
func (s *sink) Closed(errno uint16, text string) {
	c := s.client
	c.mutex.Lock()
	defer c.mutex.Unlock()
	s.frame(api.CodeStreamClose, (&api.StreamClose{
		Handle: s.handle, Flag: api.StreamReset, Errno: errno, Text: text,
	}).Append(nil))
	delete(c.streams.open, s.handle)
}

// isStream reports whether a request is about streams.
func isStream(code api.Code) bool { return code >= api.CodeStreamOpen && code <= api.CodeStreamClose }

// stream handles a stream request and returns false to disconnect the client. A blocked write also blocks the client's
// later requests.
func (c *client) stream(code api.Code, payload []byte) bool {
	switch code {
	case api.CodeStreamOpen:
		return c.openStream(payload)
	case api.CodeStreamData:
		if len(payload) < 4 {
			return c.malformed()
		}
		if stream := c.find(binary.BigEndian.Uint32(payload)); stream != nil {
			return c.waitWritten(stream, stream.Write(payload[4:]))
		}
	case api.CodeStreamClose:
		end, err := api.ParseStreamClose(payload)
		if err != nil {
			return c.malformed()
		}

		stream := c.find(end.Handle)
		switch {
		case stream == nil: // already closed
		case end.Flag == api.StreamReset:
			stream.Cancel()
		default:
			stream.CloseWrite()
		}
	}

	return true
}

// hangupInterval is how often a blocked client is checked for disconnection.
const hangupInterval = time.Second

// waitWritten waits until the stream accepts a write or the client disconnects. It polls because the connection is not
// being read.
func (c *client) waitWritten(stream Handle, taken <-chan struct{}) bool {
	timer := time.NewTicker(hangupInterval)
	defer timer.Stop()

	for {
		select {
		case <-taken:
			return true
		case <-timer.C:
			if c.hungUp() {
				stream.Cancel()
				return false
			}
		case <-c.server.context.Done():
			return false
		}
	}
}

// hungUp reports whether the client has closed its connection.
func (c *client) hungUp() bool {
	gone := true
	raw, err := c.connection.SyscallConn()
	if err != nil {
		return true
	}

	err = raw.Control(func(fd uintptr) {
		list := []unix.PollFd{{Fd: int32(fd)}} // hangups and errors are always reported
		_, err := unix.Poll(list, 0)
		gone = err == nil && list[0].Revents&(unix.POLLHUP|unix.POLLERR) != 0
	})

	return err != nil || gone
}

func (c *client) malformed() bool {
	c.queue(api.AppendError(nil, api.ErrorInvalid, api.ErrMalformedStream.Error()))
	return false
}

func (c *client) find(handle uint32) Handle {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if s := c.streams.open[handle]; s != nil {
		return s.stream
	}
	return nil
}

// openStream authorizes and opens a stream.
func (c *client) openStream(payload []byte) bool {
	open, err := api.ParseStreamOpen(payload)
	if err != nil {
		return c.malformed()
	}
	if c.controlFramesOverflow() {
		return false
	}

	s := &sink{client: c, handle: open.Handle, cell: open.Cell}
	switch reason := c.registerStream(s); {
	case reason != "":
		s.refuse(api.ErrorBusy, reason)
	case !c.may.mayOpen(open):
		c.server.refusals.say(time.Now(), refusedStream, &c.who, "was refused a stream of kind %d to %q", open.Kind, open.Name)
		s.Closed(api.ErrorPermission, c.may.refusal(c.who.UID))
	case open.Kind == api.StreamBackupAccept && !c.server.mayActAsBackup(&c.who, c.may):
		s.Closed(api.ErrorInvalid, onlyBackup)
	case c.server.options.OpenStream == nil:
		s.Closed(api.ErrorInvalid, "this daemon does not support streams")
	default:
		if streamLevel(open) == levelWrite && open.Kind != api.StreamBackupAccept && c.may != levelBackup {
			c.server.options.Log(fmt.Sprintf("control: uid %d (pid %d): stream of kind %d to %q",
				c.who.UID, c.who.PID, open.Kind, open.Name))
		}

		_ = c.connection.SetWriteBuffer(api.StreamSocketBuffer) // a smaller one is only slower
		stream := c.server.options.OpenStream(open, c.who.UID, s)
		c.mutex.Lock()
		s.stream = stream
		c.mutex.Unlock()
		stream.Resume() // deliver data that arrived before the handle was set
	}

	return true
}

// closingMax limits the bytes of control frames queued for a client.
const closingMax = 128 << 10

// controlFramesOverflow reports whether the client keeps opening streams without reading the responses, and must be
// disconnected.
func (c *client) controlFramesOverflow() bool {
	c.mutex.Lock()
	defer c.mutex.Unlock()

	if len(c.streams.buffer) <= api.StreamQueueMax+closingMax {
		return false
	}

	c.server.refusals.say(time.Now(), refusedUnread, &c.who, "was disconnected for not reading stream frames")
	c.broken = true
	c.connection.Close()
	c.ready.Signal()
	return true
}

// refuse sends a close frame for a stream that was never registered.
func (s *sink) refuse(errno uint16, text string) {
	s.client.mutex.Lock()
	defer s.client.mutex.Unlock()
	s.frame(api.CodeStreamClose, (&api.StreamClose{
		Handle: s.handle, Flag: api.StreamReset, Errno: errno, Text: text,
	}).Append(nil))
}

// registerStream registers a stream, or returns the reason it cannot.
func (c *client) registerStream(s *sink) string {
	c.server.mutex.Lock() // make the quota check and the insertion atomic
	defer c.server.mutex.Unlock()

	if reason := c.server.streamsFull(c, s.cell); reason != "" {
		return reason
	}

	c.mutex.Lock()
	defer c.mutex.Unlock()

	if c.streams.open == nil {
		c.streams.open = make(map[uint32]*sink)
	}

	switch {
	case c.streams.open[s.handle] != nil:
		return fmt.Sprintf("stream handle %d is in use", s.handle)
	case len(c.streams.open) >= api.ClientStreamsMax:
		return fmt.Sprintf("%d streams are already open on this connection", api.ClientStreamsMax)
	}

	c.streams.open[s.handle] = s
	return ""
}

// streamCount returns the number of the client's open streams.
func (c *client) streamCount() int {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	return c.streamCountLocked()
}

func (c *client) streamCountLocked() int { return len(c.streams.open) }

// streamsTo counts the client's streams, in total and to one cell.
func (c *client) streamsTo(cell uint64) (all, there, stays int) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	for _, s := range c.streams.open {
		if s.cell == cell {
			there++
		}
	}
	return len(c.streams.open), there, c.streamCountLocked()
}

// streamsFull returns the reason c may not open another stream to cell, or "". The caller holds the server's lock.
func (s *Server) streamsFull(c *client, cell uint64) string {
	all, readers, same := 0, 0, 0 // clients
	streams, there := 0, 0        // streams of read-only clients
	for other := range s.clients {
		open, to, stays := other.streamsTo(cell)
		if other.may < levelWrite {
			streams, there = streams+open, there+to
		}
		if stays == 0 || other == c {
			continue
		}

		all++
		if other.may < levelWrite {
			readers++
		}
		if other.who.UID == c.who.UID {
			same++
		}
	}

	switch {
	case c.may < levelWrite && streams >= api.StreamsReadersMax:
		return fmt.Sprintf("%d streams of group %s are already open: close one", streams, api.GroupRead)
	case c.may < levelWrite && there >= api.StreamsReadersCellMax:
		return fmt.Sprintf("%d streams of group %s to this host are already open: close one", there, api.GroupRead)
	case c.streamCount() > 0: // already counted
	case all >= api.StreamingClientsMax:
		return fmt.Sprintf("%d clients already have open streams: close one", all)
	case s.privileged(&c.who):
	case same >= api.StreamingUserMax:
		return fmt.Sprintf("uid %d already has %d clients with open streams: close one", c.who.UID, same)
	case c.may < levelWrite && readers >= api.StreamingReadersMax:
		return fmt.Sprintf("%d clients of group %s already have open streams: close one", readers, api.GroupRead)
	}

	return ""
}

// cancelStreams cancels the streams of a disconnected client.
func (c *client) cancelStreams() {
	for _, stream := range c.handles() {
		stream.Cancel()
	}
}

// resumeStreams resumes the streams that were waiting for buffer space.
func (c *client) resumeStreams() {
	for _, stream := range c.handles() {
		stream.Resume()
	}
}

func (c *client) handles() []Handle {
	c.mutex.Lock()
	defer c.mutex.Unlock()

	list := make([]Handle, 0, len(c.streams.open))
	for _, s := range c.streams.open {
		if s.stream != nil {
			list = append(list, s.stream)
		}
	}

	return list
}
