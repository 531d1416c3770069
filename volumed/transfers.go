package volumed

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"colloid.net/ipc/volumepb"
)

const (
	// transfersMax limits the transfers that a host has queued, is running or remembers.
	transfersMax = 1024
	// followInterval is the time between two reports of a transfer's progress. The operator's link may be slow.
	followInterval = 500 * time.Millisecond
)

var errCancelled = errors.New("another command has cancelled this restore")

// transfers runs the requests that fill a volume from a backup. They can take days, so they do not depend on their clients.
//
// A volume has one transfer at a time, and a different request replaces it. A transfer for which a client waits begins at once. A
// queued transfer begins when the earlier ones have finished, so that the first projects get all of the bandwidth.
type transfers struct {
	ctx     context.Context
	spawn   func(func())
	execute func(*volumepb.Conn, *volumepb.Request) (*volumepb.Reply, error)

	mutex sync.Mutex
	list  []*transfer // oldest first
}

type transfer struct {
	request  *volumepb.Request // without its ticket and Queue
	ticket   uint64            // of the last client; guarded by the mutex
	begin    func()            // ends the wait in the queue
	cancel   context.CancelCauseFunc
	progress atomic.Uint64

	done  chan struct{} // the rest is valid once this is closed
	reply *volumepb.Reply
	err   error
}

func newTransfers(ctx context.Context, spawn func(func()), execute func(*volumepb.Conn, *volumepb.Request) (*volumepb.Reply, error)) *transfers {
	return &transfers{ctx: ctx, spawn: spawn, execute: execute}
}

// serve begins or finds the transfer of a request. Unless that is only to be queued, serve reports its progress and its result.
func (ts *transfers) serve(conn *volumepb.Conn, q *volumepb.Request) (*volumepb.Reply, error) {
	t, err := ts.transferFor(q)
	if err != nil || q.Queue {
		return nil, err
	}

	t.begin()
	for {
		select {
		case <-t.done:
			return proto.CloneOf(t.reply), t.err
		case <-time.After(followInterval):
			if err := conn.Send(&volumepb.Reply{Progress: t.progress.Load(), Total: q.Size}); err != nil {
				return nil, err
			}
		}
	}
}

func (ts *transfers) transferFor(q *volumepb.Request) (*transfer, error) {
	request := proto.CloneOf(q)
	request.Ticket = 0
	request.Queue = false

	ts.mutex.Lock()
	defer ts.mutex.Unlock()

	previous := ts.last(q.Group)
	if previous != nil && previous.answers(request, q.Ticket) {
		previous.ticket = q.Ticket
		return previous, nil
	}

	isFull := len(ts.list) >= transfersMax
	ts.list = slices.DeleteFunc(ts.list, func(t *transfer) bool { return t.isDone() && (isFull || t.request.Group == q.Group) })
	if len(ts.list) >= transfersMax {
		return nil, errors.New("the host has too many restores in progress")
	}

	ctx, cancel := context.WithCancelCause(ts.ctx)
	queued, begin := context.WithCancel(ctx)
	t := &transfer{request: request, ticket: q.Ticket, begin: begin, cancel: cancel, done: make(chan struct{})}
	if !q.Queue {
		t.begin()
	}

	ahead := slices.Clone(ts.list)
	ts.list = append(ts.list, t)

	ts.spawn(func() {
		defer close(t.done)
		defer cancel(nil)

		previous.stop()
		for _, other := range ahead {
			select {
			case <-other.done:
			case <-queued.Done():
			}
		}

		t.reply, t.err = ts.run(ctx, t, queued.Err() == nil)
		slog.Info("a transfer has ended", "transfer", request.Transfer, "error", t.err)
	})
	return t, nil
}

// run executes a transfer's request, and stands in for its client.
func (ts *transfers) run(ctx context.Context, t *transfer, isUnattended bool) (*volumepb.Reply, error) {
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}

	server, client := net.Pipe()
	context.AfterFunc(ctx, func() { client.Close() })
	go func() {
		_, _ = volumepb.NewConn(client).Wait(func(r *volumepb.Reply) error { // it ends with ctx
			t.progress.Store(r.Progress)
			return nil
		})
	}()

	request := proto.CloneOf(t.request)
	request.Queue = isUnattended
	reply, err := ts.execute(volumepb.NewConn(server), request)
	if err != nil && errors.Is(context.Cause(ctx), errCancelled) {
		return nil, errCancelled
	}
	return reply, err
}

// answers reports whether the transfer's result is also that of a request. The workloads may have written since a transfer has
// finished, so only the command that has asked for it gets that result.
func (t *transfer) answers(request *volumepb.Request, ticket uint64) bool {
	if !proto.Equal(t.request, request) {
		return false
	}
	return !t.isDone() || (t.err == nil && ticket != 0 && ticket == t.ticket)
}

func (t *transfer) isDone() bool {
	select {
	case <-t.done:
		return true
	default:
		return false
	}
}

// stop returns once a transfer, which may be nil, can no longer change its volume.
func (t *transfer) stop() {
	if t != nil {
		t.cancel(errCancelled)
		<-t.done
	}
}

// last returns a volume's newest transfer, or nil. The caller holds the mutex.
func (ts *transfers) last(group string) *transfer {
	for _, t := range slices.Backward(ts.list) {
		if t.request.Group == group {
			return t
		}
	}
	return nil
}

// cancel stops a volume's transfer, and forgets its result.
func (ts *transfers) cancel(group string) {
	ts.mutex.Lock()
	t := ts.last(group)
	if t != nil {
		t.ticket = 0
	}
	ts.mutex.Unlock()

	t.stop()
}

func (ts *transfers) isUnfinished(group string) bool {
	ts.mutex.Lock()
	defer ts.mutex.Unlock()

	t := ts.last(group)
	return t != nil && !t.isDone()
}
