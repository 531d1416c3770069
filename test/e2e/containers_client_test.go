package e2e

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

// client polls one cell for ready instances every listInterval and sends requests to them in turn, without retries. "No
// request fails" therefore means that every instance listed as ready within listAgeMax responds, including gossip
// delay.
type client struct {
	c      *containers
	cancel context.CancelFunc
	done   sync.WaitGroup

	mutex   sync.Mutex
	ready   []api.InstanceInfo // as reported by the first cell
	read    time.Time
	pids    map[string]copyOf // by cell, slot and digest: from the cells themselves
	result  cluster.LoadResult
	stale   int            // requests skipped because the list was stale
	answers map[string]int // how often each version answered
}

const (
	listInterval = 100 * time.Millisecond
	listAgeMax   = time.Second // instances are announced as draining for two seconds before they stop
)

func (c *containers) startClient() *client {
	ctx, cancel := context.WithCancel(c.t.Context())
	l := &client{c: c, cancel: cancel, pids: map[string]copyOf{}, answers: map[string]int{}}
	for n := range c.Cells {
		l.done.Go(func() { l.watch(ctx, n) })
	}
	l.done.Go(func() { l.send(ctx) })
	return l
}

func nameOf(i api.InstanceInfo) string { return fmt.Sprintf("%s/%d/%s", i.Cell, i.Slot, i.Digest) }

// watch reads the status of a cell over its socket.
func (l *client) watch(ctx context.Context, n int) {
	var connection *api.Client
	defer func() {
		if connection != nil {
			connection.Close()
		}
	}()

	for ctx.Err() == nil {
		began := time.Now()
		status, err := new(api.Status), error(nil)
		if connection == nil {
			connection, err = api.Dial(l.c.Cells[n].Socket())
		}
		if err == nil {
			err = connection.DoJSON(api.CodeStatus, []byte{0}, status)
		}

		if err == nil {
			l.take(n, status, began)
		} else if connection != nil {
			connection.Close()
			connection = nil
		}

		time.Sleep(listInterval)
	}
}

func (l *client) take(n int, status *api.Status, began time.Time) {
	l.mutex.Lock()
	defer l.mutex.Unlock()

	w, err := workloadOf(status, web)
	if err != nil {
		return
	}

	if n == 0 {
		l.ready, l.read = nil, began
		for _, i := range w.Instances {
			if i.State == "ready" {
				l.ready = append(l.ready, i)
			}
		}
	}

	for _, i := range w.Instances {
		if i.PID > 0 && i.Cell == status.Cell.ID {
			l.pids[nameOf(i)] = copyOf{l.c.Cells[n], i}
		}
	}
}

// choose returns the next instance in round-robin order.
func (l *client) choose(turn int) (copyOf, bool) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if time.Since(l.read) > listAgeMax || len(l.ready) == 0 {
		l.stale++
		return copyOf{}, false
	}
	i, known := l.pids[nameOf(l.ready[turn%len(l.ready)])]
	return i, known
}

func (l *client) send(ctx context.Context) {
	for turn := 0; ctx.Err() == nil; turn++ {
		if i, ok := l.choose(turn); ok {
			began := time.Now()
			answer, err := i.get(ctx)
			if ctx.Err() != nil {
				return
			}

			l.mutex.Lock()
			l.result.Requests++
			l.result.Longest = max(l.result.Longest, time.Since(began))
			if err != nil {
				l.result.Errors++
				l.result.LastError = fmt.Errorf("%s on %s: %w", nameOf(i.instance), i.cell.Name, err)
			} else {
				l.answers[answer]++
			}

			l.mutex.Unlock()
		}

		time.Sleep(10 * time.Millisecond)
	}
}

// stop stops the client and fails the test if any request failed.
func (l *client) stop(t *testing.T, what string) {
	t.Helper()
	l.cancel()
	l.done.Wait()
	t.Logf("%s: %d requests, %d failed, longest %v, answers %v, %d turns without a fresh list", what, l.result.Requests,
		l.result.Errors, l.result.Longest.Round(time.Millisecond), l.answers, l.stale)
	if l.result.Errors > 0 || l.result.Requests < 30 {
		t.Errorf("%s: %d of %d requests failed, last with %v", what, l.result.Errors, l.result.Requests, l.result.LastError)
	}
}
