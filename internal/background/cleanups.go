package background

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"
)

// Cleanups runs clean-ups, and repeats each with a back-off until it succeeds. Those of the same path run in order, and all
// others side by side.
//
// The zero value is ready to use, and is safe for concurrent use.
type Cleanups struct {
	mutex     sync.Mutex
	pending   []*cleanup // oldest first
	isClosing bool
}

type cleanup struct {
	path    string
	began   time.Time
	failure error         // of the last attempt
	hurry   chan struct{} // closed to make the next attempt the last, and to begin it at once
	done    chan struct{}
}

// Go starts a clean-up of path. attempt must be safe to repeat after a failure. The returned channel is closed when the
// clean-up has succeeded, or when Close has given it up.
func (c *Cleanups) Go(path string, attempt func() error) <-chan struct{} {
	c.mutex.Lock()
	defer c.mutex.Unlock()

	if c.isClosing && len(c.pending) == 0 {
		return nothingPending // another process may own the path by now
	}

	task := &cleanup{path: path, began: time.Now(), hurry: make(chan struct{}), done: make(chan struct{})}
	if c.isClosing {
		close(task.hurry)
	}

	previous := c.done(path)
	c.pending = append(c.pending, task)
	go func() {
		<-previous
		c.repeat(task, attempt)

		c.mutex.Lock()
		defer c.mutex.Unlock()
		c.pending = slices.DeleteFunc(c.pending, func(other *cleanup) bool { return other == task })
		close(task.done)
	}()

	return task.done
}

func (c *Cleanups) repeat(task *cleanup, attempt func() error) {
	for delay := retryFirst; ; delay = nextDelay(delay) {
		err := attempt()
		if err == nil {
			return
		}
		if delay == retryFirst {
			slog.Warn("cannot clean up, and will try again", "path", task.path, "error", err)
		}

		c.mutex.Lock()
		task.failure = err
		isClosing := c.isClosing
		c.mutex.Unlock()
		if isClosing {
			return
		}

		select {
		case <-time.After(delay):
		case <-task.hurry:
		}
	}
}

// Done returns a channel that is closed once the present clean-ups of path have ended.
func (c *Cleanups) Done(path string) <-chan struct{} {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	return c.done(path)
}

// IsPending reports whether path is being cleaned up.
func (c *Cleanups) IsPending(path string) bool { return c.Done(path) != nothingPending }

func (c *Cleanups) done(path string) <-chan struct{} {
	for _, task := range slices.Backward(c.pending) {
		if task.path == path {
			return task.done
		}
	}
	return nothingPending
}

// Admit returns ErrFull if the daemon must refuse new work.
func (c *Cleanups) Admit() error {
	c.mutex.Lock()
	defer c.mutex.Unlock()

	if len(c.pending) >= QueueMax {
		return ErrFull
	}
	return nil
}

var errUnfinished = errors.New("it takes too long")

// Overdue returns an error if a clean-up of path has lasted for limit.
func (c *Cleanups) Overdue(path string, limit time.Duration) error {
	return c.describe(func(task *cleanup) bool { return task.path == path && time.Since(task.began) >= limit })
}

// hungAfter is how long a single attempt may take before that is a problem. Deleting a large tree takes minutes.
const hungAfter = 10 * time.Minute

// Err returns the cause for an alarm: the oldest clean-up that is still failing after limit, or that hangs.
func (c *Cleanups) Err(limit time.Duration) error {
	return c.describe(func(task *cleanup) bool {
		age := time.Since(task.began)
		return age >= hungAfter || (task.failure != nil && age >= limit)
	})
}

func (c *Cleanups) describe(match func(*cleanup) bool) error {
	c.mutex.Lock()
	defer c.mutex.Unlock()

	index := slices.IndexFunc(c.pending, match)
	if index < 0 {
		return nil
	}

	task := c.pending[index]
	return fmt.Errorf("cannot clean up %s: %w", task.path, cmp.Or(task.failure, errUnfinished))
}

// Close gives each clean-up a last attempt, and waits for them. Go has no effect afterwards.
func (c *Cleanups) Close() {
	c.mutex.Lock()
	defer c.mutex.Unlock()

	if !c.isClosing {
		c.isClosing = true
		for _, task := range c.pending {
			close(task.hurry)
		}
	}

	for len(c.pending) > 0 { // a clean-up may start another
		done := c.pending[0].done
		c.mutex.Unlock()
		<-done
		c.mutex.Lock()
	}
}
