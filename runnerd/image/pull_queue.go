package image

import (
	"context"
	"errors"
	"fmt"
	"time"

	"colloid.net/runnerd/image/registry"
)

// Two very slow registries could otherwise block all pulls for an hour. While another pull is queued, one that averages
// less than slowRate over SlowAfter moves to the back of the queue and resumes later.
const (
	// slowRate is in bytes per second. That is 112 MiB in an hour.
	slowRate  = 32 << 10
	slowAfter = 30 * time.Second
)

// errSlow preempts a slow pull.
var errSlow = errors.New("slow pull preempted")

// preempted reports whether err means that the pull yielded and will resume.
func preempted(err error) bool { return errors.Is(err, errSlow) || errors.Is(err, errYield) }

// turns runs work in a pull slot, requeueing it after each preemption.
func (c *Client) turns(ctx context.Context, p *pull, work func(context.Context, *pull) error) error {
	whole := registry.Whole(c.options.Timing)
	slow := false
	for spent := time.Duration(0); ; {
		if !p.isWanted() {
			if err := c.runPrefetch(ctx, p, work); !preempted(err) {
				return err // a promoted prefetch may also be preempted as slow
			}
			continue
		}

		if err := c.takeTurn(ctx, p, slow); err != nil {
			return err
		}

		start := time.Now()
		p.turn = ctx
		err := work(ctx, p)
		<-c.slots
		slow = errors.Is(err, errSlow)
		if !slow && !errors.Is(err, errYield) {
			return err
		}

		spent += min(time.Since(start), c.options.SlowAfter) // the turn may have been fast until then
		if spent > whole {
			return fmt.Errorf("the pull took more than %v, at less than %d KiB/s", whole, slowRate>>10)
		}
	}
}

// takeTurn waits for a slot in FIFO order.
func (c *Client) takeTurn(ctx context.Context, p *pull, slow bool) error {
	select {
	case c.slots <- struct{}{}: // a free slot implies an empty queue
		return nil
	default:
	}

	c.count(1)
	defer c.count(-1)

	p.report(Progress{Queued: true, Slow: slow})
	select {
	case c.slots <- struct{}{}:
		p.report(Progress{})
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (c *Client) count(change int) {
	c.mutex.Lock()
	c.queued += change
	c.mutex.Unlock()
}

// awaited reports whether any pull is queued.
func (c *Client) awaited() bool {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	return c.queued > 0
}

// pace measures a fetcher's average download rate since mark.
type pace struct {
	after   time.Duration
	awaited func() bool // nil disables preemption
	mark    time.Time
	bytes   int64 // byte count at mark
}

// slow records the current byte count and reports whether the fetcher should be preempted.
func (p *pace) slow(now time.Time, bytes int64) bool {
	if p.awaited == nil || bytes < p.bytes { // a download restarted
		p.mark, p.bytes = now, bytes
		return false
	}

	since := now.Sub(p.mark)
	if since < p.after {
		return false
	}

	slow := bytes-p.bytes < int64(since.Seconds()*slowRate)
	p.mark, p.bytes = now, bytes
	return slow && p.awaited()
}
