package wasm

import (
	"context"
	"sync"
	"time"
)

// watchdog enforces invocation deadlines. Arming a timer per invocation would wake another thread, so one timer stays
// armed and checks the current deadline when it fires. The context is reused until a deadline is missed.
type watchdog struct {
	mutex    sync.Mutex // guards the fields below
	context  *deadlineContext
	timer    *time.Timer
	fires    time.Time // zero if the timer is not armed
	deadline time.Time // deadline of the current invocation, or zero
}

// begin starts timing an invocation and returns its context. Call end before the next begin.
func (d *watchdog) begin(maxWait time.Duration) context.Context {
	deadline := time.Now().Add(maxWait)
	d.mutex.Lock()
	defer d.mutex.Unlock()

	if d.context == nil || d.context.over {
		d.context = &deadlineContext{watchdog: d, done: make(chan struct{})}
	}

	d.deadline = deadline
	if d.fires.IsZero() || deadline.Before(d.fires) {
		d.arm(deadline, maxWait)
	}

	return d.context
}

// arm sets the timer. The caller holds the lock.
func (d *watchdog) arm(when time.Time, after time.Duration) {
	d.fires = when
	if d.timer == nil {
		d.timer = time.AfterFunc(after, d.look)
		return
	}
	d.timer.Reset(after)
}

// end stops timing the invocation. Its context may be reused for the next one.
func (d *watchdog) end() {
	d.mutex.Lock()
	defer d.mutex.Unlock()
	d.deadline = time.Time{}
}

// look handles the timer. It does not rearm it if the worker is idle.
func (d *watchdog) look() {
	now := time.Now()
	d.mutex.Lock()
	defer d.mutex.Unlock()

	switch {
	case now.Before(d.fires): // rearmed in the meantime
		return
	case d.deadline.IsZero():
		d.fires = time.Time{}
	case now.Before(d.deadline):
		d.arm(d.deadline, d.deadline.Sub(now))
	default:
		d.fires = time.Time{}
		if !d.context.over {
			d.context.over = true
			close(d.context.done)
		}
	}
}

// deadlineContext ends when an invocation misses its deadline.
type deadlineContext struct {
	watchdog *watchdog
	done     chan struct{}
	over     bool // done is closed; guarded by the watchdog's lock
}

// Deadline implements context.Context. It reports no deadline.
func (*deadlineContext) Deadline() (time.Time, bool) { return time.Time{}, false }

// Done implements context.Context.
func (c *deadlineContext) Done() <-chan struct{} { return c.done }

// Err implements context.Context.
func (c *deadlineContext) Err() error {
	c.watchdog.mutex.Lock()
	defer c.watchdog.mutex.Unlock()
	if c.over {
		return context.DeadlineExceeded
	}
	return nil
}

// Value implements context.Context.
func (*deadlineContext) Value(any) any { return nil }
