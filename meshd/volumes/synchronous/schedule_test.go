package synchronous

import (
	"testing"
	"time"

	"colloid.net/meshd/mesh/wire"
)

// idle runs the controller without any event, and returns the number of its ticks.
func (c *cell) idle(duration time.Duration) (ticks int) {
	for end := c.now.Add(duration); c.parent.Deadline() < end; ticks++ {
		c.now = max(c.now, c.parent.Deadline())
		c.parent.Tick()
	}
	return ticks
}

func TestASettledVolumeIsOnlyReviewed(t *testing.T) {
	for _, leader := range []wire.CellID{1, 2} {
		c := newCell(t, 3)
		for _, m := range c.members {
			m.RoundTrip = time.Millisecond
		}
		c.settle(leader)
		c.idle(time.Minute)

		if ticks := c.idle(10 * reviewInterval); ticks > 10 {
			t.Errorf("with the leader %d: got %d ticks, want one for each review", leader, ticks)
		}
	}
}

func TestAReviewRevealsAMissedEvent(t *testing.T) {
	c := newCell(t, 3)
	c.settle(1)

	var overdue int
	c.c.config.Overdue = func(_, _, _ string) { overdue++ }
	c.idle(time.Minute)
	c.target = 2
	c.idle(time.Minute)

	if overdue != 1 {
		t.Errorf("got %d overdue decisions, want the move", overdue)
	}
}
