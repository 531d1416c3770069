package wasm

import (
	"bytes"
	"context"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"colloid.net/ipc/invoke"
	"colloid.net/ipc/unixsock"
)

// task is an invocation and where its result goes.
type task struct {
	connection *invoke.Conn
	call       *invoke.Invocation
}

// connection is the worker's end of the connection to meshd.
type connection struct {
	queue  chan task
	undone atomic.Int64 // invocations queued or running

	mutex   sync.Mutex // guards the fields below
	current *invoke.Conn
	pending map[uint64]chan *invoke.Answer
	nextID  uint64
}

// accept accepts connections from runnerd. Each replaces the previous one, because it means that meshd restarted.
func (c *connection) accept(file *os.File, hello invoke.Hello) {
	listener, err := net.FileListener(file)
	file.Close()
	if err != nil {
		return // the module keeps running without new connections
	}

	go func() {
		for {
			socket, err := listener.Accept()
			if err != nil {
				return
			}
			if unixsock.CheckPrivilege(socket.(*net.UnixConn)) != nil {
				socket.Close()
				continue
			}

			passed, err := socket.(*net.UnixConn).File()
			socket.Close()
			if err != nil {
				continue
			}

			conn, err := invoke.Open(passed)
			if err != nil {
				continue
			}

			c.take(conn)
			go func() {
				if conn.Send(&hello) == nil {
					c.receive(conn)
				}
			}()
		}
	}()
}

func (c *connection) take(conn *invoke.Conn) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if c.current != nil {
		c.current.Close()
	}
	c.current = conn
	c.dropPending()
}

// dropPending fails all pending requests. The caller holds the lock.
func (c *connection) dropPending() {
	for id, answers := range c.pending {
		delete(c.pending, id)
		close(answers)
	}
}

func (c *connection) receive(conn *invoke.Conn) {
	buffer := make([]byte, invoke.FrameMax+1)
	for {
		body, err := conn.Receive(buffer)
		if err != nil {
			break
		}

		switch frame := body.(type) {
		case *invoke.Invocation:
			for i := range frame.Arguments {
				frame.Arguments[i] = bytes.Clone(frame.Arguments[i])
			}

			c.undone.Add(1)
			select {
			case c.queue <- task{conn, frame}:
			default:
				c.undone.Add(-1)
				_ = conn.Send(&invoke.Result{ID: frame.ID, Errno: invoke.ErrorBusy,
					Output: []byte("too many invocations are queued at this worker")})
			}
		case *invoke.Answer:
			frame.Value = bytes.Clone(frame.Value)
			c.deliver(frame)
		default: // a frame that only workers may send
			conn.Close()
		}
	}

	c.mutex.Lock()
	defer c.mutex.Unlock()

	if c.current == conn {
		c.current = nil
		c.dropPending()
	}
}

func (c *connection) deliver(answer *invoke.Answer) {
	c.mutex.Lock()
	defer c.mutex.Unlock()

	answers := c.pending[answer.ID]
	if answers == nil {
		return // the request was cancelled
	}

	select {
	case answers <- answer:
	default: // more frames than a snapshot can have
		delete(c.pending, answer.ID)
		close(answers)
		return
	}

	if !answer.More {
		delete(c.pending, answer.ID)
	}
}

// snapshotFramesMax is enough for a snapshot of invoke.KeysMax keys.
const snapshotFramesMax = 16

// present returns the current connection, or nil.
func (c *connection) present() *invoke.Conn {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	return c.current
}

// request sends a request and returns a channel of its answers, which is closed when no more can arrive.
func (c *connection) request(request *invoke.Request) (chan *invoke.Answer, bool) {
	return c.requestOn(c.present(), request)
}

// requestOn sends a request on the given connection, unless that has been replaced.
func (c *connection) requestOn(conn *invoke.Conn, request *invoke.Request) (chan *invoke.Answer, bool) {
	answers := make(chan *invoke.Answer, snapshotFramesMax)
	c.mutex.Lock()
	if conn == nil || c.current != conn {
		c.mutex.Unlock()
		return nil, false
	}

	c.nextID++
	request.ID = c.nextID
	if c.pending == nil {
		c.pending = map[uint64]chan *invoke.Answer{}
	}

	c.pending[request.ID] = answers
	c.mutex.Unlock()
	return answers, conn.Send(request) == nil
}

func (c *connection) forget(id uint64) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	delete(c.pending, id)
}

// ask sends a module's request to meshd and waits for the answer until the invocation's deadline.
func (w *worker) ask(request *invoke.Request) *invoke.Answer {
	last := &invoke.Answer{}
	if errno := w.askAll(w.callContext, request, func(a *invoke.Answer) bool {
		last = a
		return true
	}); errno != 0 {
		return &invoke.Answer{Errno: errno}
	}
	return last
}

// askAll passes each answer to take, which returns false if it is invalid. It returns the last errno.
func (w *worker) askAll(ctx context.Context, request *invoke.Request, take func(*invoke.Answer) bool) uint16 {
	answers, sent := w.request(request)
	if !sent {
		return invoke.ErrorTryAgain
	}
	defer w.forget(request.ID)

	timer := time.NewTimer(requestTimeout)
	defer timer.Stop()

	for {
		select {
		case answer, open := <-answers:
			switch {
			case !open:
				return invoke.ErrorTryAgain
			case answer.Errno != 0:
				return answer.Errno
			case !take(answer):
				return invoke.ErrorIO
			case !answer.More:
				return 0
			}
		case <-ctx.Done():
			return invoke.ErrorTimeout
		case <-timer.C:
			return invoke.ErrorTryAgain
		}
	}
}

// sendMetric sends a metric to meshd, if connected.
func (c *connection) sendMetric(metric *invoke.Metric) {
	if conn := c.present(); conn != nil {
		_ = conn.Send(metric)
	}
}
