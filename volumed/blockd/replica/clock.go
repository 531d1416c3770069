package replica

import "time"

// An event is one call from the driver. Time stands still during an event, so that all its decisions agree. Otherwise a member
// could count as responding in one step and as silent in the next.
//
// Leases stay safe with that. The clock is read after a message has arrived, so no promise ends too early. It is read before a
// heartbeat is sent, so no lease ends too late.

// eventClock holds the time of the current event.
type eventClock struct {
	depth   int // of the nested calls that have begun the event
	isRead  bool
	instant time.Duration
}

// beginEvent stops the replica's time until the matching call of end. Calls may be nested.
func (r *Replica) beginEvent() *eventClock {
	r.clock.depth++
	return &r.clock
}

func (c *eventClock) end() {
	c.depth--
	if c.depth == 0 {
		c.isRead = false
	}
}

// now returns the time of the current event. Most writes never ask for it, and are spared the system call.
func (r *Replica) now() time.Duration {
	c := &r.clock
	if !c.isRead {
		c.instant = r.config.Now()
		c.isRead = c.depth > 0
	}
	return c.instant
}
