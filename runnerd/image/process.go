package image

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"colloid.net/ipc/packet"
	"colloid.net/runnerd/image/store"
)

// process is a running `runnerd images`.
type process struct {
	conn *packet.Conn
	pid  int // also its session and process group ID

	mutex   sync.Mutex
	next    uint64
	waiting map[uint64]chan store.Reply
	over    error // valid once ended is closed
	ended   chan struct{}

	// exited is closed when the process is gone, which is after its connection has ended.
	exited chan struct{}
}

// repliesQueued is the number of replies buffered per request before the store blocks.
const repliesQueued = 64

// errEnded means that the store exited before replying. All requests are idempotent and can be retried.
var errEnded = errors.New("the image store exited")

// request sends q to the store, passes intermediate replies to each and returns the last. It retries once if the store
// exits.
func (c *Client) request(ctx context.Context, q store.Request, file *os.File, each func(store.Reply)) (store.Reply, error) {
	if os.Geteuid() != 0 {
		return store.Reply{}, &Refusal{ErrNoRoot.Error()}
	}

	for try := 0; ; try++ {
		p, err := c.connect()
		if err != nil {
			return store.Reply{}, err
		}

		reply, err := p.request(ctx, q, file, each)
		if errors.Is(err, errEnded) && try < 1 {
			continue
		}

		return reply, err
	}
}

// connect returns the store process, starting it if necessary.
func (c *Client) connect() (*process, error) {
	c.storeMutex.Lock()
	defer c.storeMutex.Unlock()

	if c.process != nil {
		select {
		case <-c.process.ended:
		default:
			return c.process, nil
		}
	}

	c.mutex.Lock()
	closed := c.closed
	c.mutex.Unlock()
	if closed {
		return nil, os.ErrClosed
	}

	p, err := c.start()
	if err != nil {
		return nil, fmt.Errorf("cannot start the image store: %w", err)
	}

	c.process = p
	return p, nil
}

func (c *Client) start() (*process, error) {
	conn, theirs, err := packet.Pair()
	if err != nil {
		return nil, err
	}
	defer theirs.Close()

	arguments := append(c.options.Command[1:len(c.options.Command):len(c.options.Command)], store.Argument,
		c.options.Directory, c.options.Idle.String())
	command := exec.Command(c.options.Command[0], arguments...)
	command.Args[0] = "runnerd"
	command.Stderr = os.Stderr
	command.Dir = "/"
	command.Env = []string{"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "GOTRACEBACK=single"}
	command.ExtraFiles = []*os.File{theirs}

	// The store gets an empty network namespace, and its own session so that Ctrl-C does not reach it.
	command.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Cloneflags: unix.CLONE_NEWNET}
	if err := command.Start(); err != nil {
		conn.Close()
		return nil, err
	}

	p := &process{
		conn: conn, pid: command.Process.Pid, waiting: map[uint64]chan store.Reply{},
		ended: make(chan struct{}), exited: make(chan struct{}),
	}
	go func() {
		p.over = p.read()
		close(p.ended) // a new store may start now; it waits for this one's lock
		conn.Close()
		_ = command.Wait() // it logs its own errors
		close(p.exited)
	}()

	return p, nil
}

// read dispatches replies until the connection closes.
func (p *process) read() error {
	for {
		var reply store.Reply
		file, err := p.conn.Receive(&reply)
		if file != nil {
			file.Close() // the store never passes descriptors
		}
		if err != nil {
			return errEnded
		}

		p.mutex.Lock()
		waiting := p.waiting[reply.ID]
		if reply.Done {
			delete(p.waiting, reply.ID)
		}

		p.mutex.Unlock()
		if waiting != nil {
			waiting <- reply
		}
	}
}

func (p *process) request(ctx context.Context, q store.Request, file *os.File, each func(store.Reply)) (store.Reply, error) {
	replies := make(chan store.Reply, repliesQueued)
	p.mutex.Lock()
	p.next++
	q.ID, q.Version = p.next, store.Version
	p.waiting[q.ID] = replies
	p.mutex.Unlock()
	if err := p.conn.Send(q, file); err != nil {
		p.forget(q.ID, replies)
		if errors.Is(err, unix.EPIPE) || errors.Is(err, unix.ECONNRESET) {
			// Until the reader has seen the exit too, a retry would go to the same dead process.
			select {
			case <-p.ended:
			case <-ctx.Done():
			}
		}

		return store.Reply{}, fmt.Errorf("%w: %w", errEnded, err)
	}

	for {
		select {
		case reply := <-replies:
			if reply.Done {
				return reply, replyError(&reply)
			}
			if each != nil {
				each(reply)
			}
		case <-p.ended:
			select {
			case reply := <-replies: // sent just before it exited
				if reply.Done {
					return reply, replyError(&reply)
				}
			default:
				return store.Reply{}, p.over
			}
		case <-ctx.Done():
			p.forget(q.ID, replies)
			return store.Reply{}, ctx.Err()
		}
	}
}

// forget abandons a request and unblocks the reader if its queue is full.
func (p *process) forget(id uint64, replies chan store.Reply) {
	p.mutex.Lock()
	delete(p.waiting, id)
	p.mutex.Unlock()
	for {
		select {
		case <-replies:
		default:
			return
		}
	}
}

func replyError(r *store.Reply) error {
	switch {
	case r.Error == "":
		return nil
	case r.Absent:
		return store.ErrAbsent
	case r.NoSpace:
		return store.NoSpace(r.Error)
	case r.Refused:
		return &Refusal{r.Error}
	}

	return errors.New(r.Error)
}
