package proxy

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"colloid.net/addons/edged/server"
	"colloid.net/internal/notice"
)

const (
	reviewInterval = 20 * time.Millisecond
	// A workload gets at most releaseWindow held requests at a time, so that a program that has just started survives
	// them. One that is unanswered after releaseTimeout, such as a long poll, makes way for the next.
	releaseWindow  = 16
	releaseTimeout = 250 * time.Millisecond
	// abandonInterval is how often a held request with a body checks that its client is still there.
	abandonInterval = time.Second
)

var (
	errLobbyFull = fmt.Errorf("%w, and too many requests are waiting", errNoEndpoint)
	errAbandoned = errors.New("the client has closed its connection")
)

// lobby holds the requests that have no endpoint yet, or wait for the end of a gap. Their bodies stay unread.
type lobby struct {
	limit   *atomic.Int64 // 0 means none
	timing  *timing
	notices *notice.Board

	mutex       sync.Mutex
	queues      map[string]*queue // by workload
	size        int
	isReviewing bool
}

// queue has the held requests of one workload.
type queue struct {
	waiting  []*waiter // oldest first
	clients  map[netip.Prefix]int
	released []*waiter // those that fill the release window
}

type waiter struct {
	*attempt
	queue  *queue
	client netip.Prefix

	// The result, which is set when done is closed.
	done     chan struct{}
	left     time.Time
	endpoint *endpoint
	err      error
}

// hold waits until a request may go to an endpoint.
func (l *lobby) hold(a *attempt) (*endpoint, error) {
	w := &waiter{attempt: a, client: server.ClientOf(a.request.RemoteAddr), done: make(chan struct{})}
	if !l.enter(w) {
		return nil, errLobbyFull
	}

	// net/http notices a closed connection only once the body has been read.
	ctx := a.request.Context()
	var check <-chan time.Time
	if a.request.Body != nil {
		check = time.Tick(abandonInterval)
	}

	for isDone := false; ; {
		select {
		case <-w.done:
			isDone = true
		case <-ctx.Done():
		case <-check:
		}

		err := context.Cause(ctx)
		if err == nil && server.IsAbandoned(ctx) {
			err = errAbandoned
		}
		if err != nil {
			l.withdraw(w, err)
			return nil, err
		}
		if isDone {
			return w.endpoint, w.err
		}
	}
}

// enter adds a request, and reports whether there was room.
func (l *lobby) enter(w *waiter) bool {
	l.mutex.Lock()
	defer l.mutex.Unlock()

	workload := w.route.owner.Load().workload
	if l.queues[workload] == nil {
		l.queues[workload] = &queue{clients: map[netip.Prefix]int{}}
	}
	w.queue = l.queues[workload]

	if limit := int(l.limit.Load()); limit > 0 && l.size >= limit {
		l.notices.Post(fmt.Sprintf("the limit of %d held requests was reached", limit),
			"Further requests do not wait for their service, and may fail. Unless this is an attack, "+server.RaiseLimit+".")

		victim := l.victimFor(w)
		if victim == nil {
			return false
		}
		l.remove(victim, nil, errLobbyFull)
	}

	w.queue.waiting = append(w.queue.waiting, w)
	w.queue.clients[w.client]++
	w.route.held.Add(1)
	l.size++

	if !l.isReviewing {
		l.isReviewing = true
		go l.keepReviewing()
	}

	return true
}

// victimFor returns the request that must make room for a newcomer, or nil. Workloads share the lobby equally, and so do
// the clients of a workload. Unlike in a fairshare.Pool, a newcomer displaces no equal, which has already waited.
func (l *lobby) victimFor(newcomer *waiter) *waiter {
	longest := newcomer.queue
	for _, q := range l.queues {
		if len(q.waiting) > max(len(longest.waiting), len(newcomer.queue.waiting)+1) {
			longest = q
		}
	}

	most := 0
	for _, count := range longest.clients {
		most = max(most, count)
	}
	if longest == newcomer.queue && most <= longest.clients[newcomer.client]+1 {
		return nil
	}

	for _, w := range slices.Backward(longest.waiting) {
		if longest.clients[w.client] == most {
			return w
		}
	}

	return nil
}

// withdraw ends the hold of a request whose client is gone.
func (l *lobby) withdraw(w *waiter, err error) {
	l.mutex.Lock()
	defer l.mutex.Unlock()

	w.isSending.Store(false)
	if w.left.IsZero() {
		l.remove(w, nil, err)
	}
}

func (l *lobby) remove(w *waiter, e *endpoint, err error) {
	w.queue.waiting = slices.DeleteFunc(w.queue.waiting, func(other *waiter) bool { return other == w })
	l.finish(w, e, err)
}

// finish passes the result to a request, which the caller takes off its queue.
func (l *lobby) finish(w *waiter, e *endpoint, err error) {
	w.queue.clients[w.client]--
	if w.queue.clients[w.client] == 0 {
		delete(w.queue.clients, w.client)
	}
	w.route.held.Add(-1)
	l.size--

	w.left, w.endpoint, w.err = time.Now(), e, err
	close(w.done)
}

// keepReviewing runs while requests are held.
func (l *lobby) keepReviewing() {
	for isEmpty := false; !isEmpty; {
		time.Sleep(reviewInterval)

		l.mutex.Lock()
		for workload, q := range l.queues {
			l.review(q, time.Now())
			if len(q.waiting) == 0 {
				delete(l.queues, workload)
			}
		}

		isEmpty = l.size == 0
		l.isReviewing = !isEmpty
		l.mutex.Unlock()
	}
}

// review releases the requests whose turn has come, and fails those that have waited in vain.
func (l *lobby) review(q *queue, now time.Time) {
	q.released = slices.DeleteFunc(q.released, func(w *waiter) bool {
		return !w.isSending.Load() || now.Sub(w.left) > releaseTimeout
	})

	expects := map[*route]bool{}
	q.waiting = slices.DeleteFunc(q.waiting, func(w *waiter) bool {
		if _, isKnown := expects[w.route]; !isKnown {
			expects[w.route] = w.route.expectsInstance(now)
			for _, e := range *w.route.endpoints.Load() {
				e.urge(now)
			}
		}

		e := w.pick()
		if e != nil || (expects[w.route] && w.hasProspect()) {
			w.hopeful = now
		}

		switch {
		case w.isRepeat() && now.After(w.deadline):
			l.finish(w, nil, errNoEndpoint)
		case e != nil && !w.isDelayed(now) && len(q.released) < releaseWindow:
			w.isSending.Store(true)
			q.released = append(q.released, w)
			l.finish(w, e, nil)
		case e == nil && (now.After(w.deadline) || now.Sub(w.hopeful) > l.timing.brief):
			l.finish(w, nil, errNoEndpoint)
		default:
			return false
		}

		return true
	})
}
