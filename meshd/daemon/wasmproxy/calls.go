package wasmproxy

import (
	"context"
	"fmt"
	"time"

	"colloid.net/ipc/invoke"
)

// sweepInterval is the interval of the invocation timeout sweep.
const sweepInterval = time.Second

// Errors for invocations that may have started but produced no result.
const (
	textGone     = "the worker exited while the function was running"
	textSilent   = "the worker does not answer"
	textStopping = "the daemon is stopping"
)

// absence is the reason no local worker accepted an invocation.
type absence uint8

const (
	absenceNone     absence = iota // a worker accepted it
	absenceMissing                 // no instance is running
	absenceStarting                // an instance is not connected yet
	absenceBusy                    // all workers are at their limit
)

// refusal returns the message for a temporary absence, or "" for absenceMissing.
func (a absence) refusal(name, where string) string {
	switch a {
	case absenceStarting:
		return fmt.Sprintf("the instance of %s on %s is starting", name, where)
	case absenceBusy:
		return fmt.Sprintf("the instance of %s on %s already has %d invocations pending", name, where,
			invoke.InvocationsMax)
	}
	return ""
}

// chosen is the destination of an invocation.
type chosen struct {
	worker *worker
	conn   *invoke.Conn
	result chan *invoke.Result
}

// choose picks a connected worker of a workload and registers the invocation with it.
func (w *Proxy) choose(name string, v *invoke.Invocation) (to chosen, why absence) {
	w.mutex.Lock()
	defer w.mutex.Unlock()

	why = absenceMissing
	var best *worker
	for _, candidate := range w.byInstance {
		if candidate.name != name || candidate.retiring {
			continue
		}

		switch {
		case !candidate.connected:
			why = max(why, absenceStarting)
		case len(candidate.pending) >= invoke.InvocationsMax:
			why = absenceBusy
		case best == nil || candidate.lessBusyThan(best):
			best = candidate
		}
	}

	if best == nil {
		return chosen{}, why
	}

	now := time.Now()
	to = chosen{worker: best, conn: best.conn}
	best.nextID++
	v.ID = best.nextID
	to.result = make(chan *invoke.Result, 1)
	best.pending[v.ID] = waiter{to.result, now.Add(v.Timeout())}
	w.guard()
	return to, absenceNone
}

// lessBusyThan orders workers by pending invocations, then by slot. The caller holds the lock.
func (k *worker) lessBusyThan(other *worker) bool {
	if len(k.pending) != len(other.pending) {
		return len(k.pending) < len(other.pending)
	}
	return k.id.Slot < other.id.Slot
}

func (w *Proxy) giveUp(from *worker, id uint64) {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	delete(from.pending, id)
}

// call runs one invocation on a local worker. If no worker accepts it, the result is nil and why gives the reason.
func (w *Proxy) call(ctx context.Context, name string, v *invoke.Invocation) (*invoke.Result, absence) {
	if v.Milliseconds == 0 {
		v.Milliseconds = invoke.DeadlineDefaultMilliseconds
	}

	to, why := w.choose(name, v)
	if why != absenceNone {
		return nil, why
	}
	if to.conn.Send(v) != nil {
		w.giveUp(to.worker, v.ID)
		return nil, absenceStarting
	}

	select {
	case r, open := <-to.result:
		if !open {
			return &invoke.Result{Errno: invoke.ErrorGone, Output: []byte(textGone)}, absenceNone
		}
		return r, absenceNone
	case <-ctx.Done():
	}

	w.giveUp(to.worker, v.ID)
	return &invoke.Result{Errno: invoke.ErrorTimeout, Output: []byte(textStopping)}, absenceNone
}

// guard schedules the timeout sweep while invocations are pending. A timer per invocation would wake another thread on
// every call. The caller holds the lock.
func (w *Proxy) guard() {
	if !w.guarded {
		w.guarded = true
		time.AfterFunc(sweepInterval, w.expire)
	}
}

// expire fails the invocations that have timed out.
func (w *Proxy) expire() {
	now := time.Now()
	w.mutex.Lock()
	defer w.mutex.Unlock()

	w.guarded = false
	left := 0
	for _, one := range w.byInstance {
		for id, waiting := range one.pending {
			if now.Before(waiting.until) {
				left++
				continue
			}
			delete(one.pending, id)
			waiting.result <- &invoke.Result{Errno: invoke.ErrorTimeout, Output: []byte(textSilent)}
		}
	}

	if left > 0 {
		w.guard()
	}
}
