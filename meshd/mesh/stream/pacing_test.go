package stream

import (
	"testing"
	"time"

	"colloid.net/meshd/clock"
)

// leaving returns how many datagrams pacing allows in one burst.
func (c *congestion) leaving(now clock.Instant) (count int) {
	var s sample
	for ; count < 10_000 && c.pace(now); count++ {
		c.sent(now, &s, 1)
	}
	return count
}

// After a late timer the sender catches up by at most 25 ms. Idle or window-limited time earns no
// credit.
// Covers: F151.
func TestPacingCatchesUpAfterLateTimer(t *testing.T) {
	const rate = 10_000 // datagrams per second: 10 in a millisecond
	for _, c := range []struct {
		name      string
		roundTrip time.Duration
		late      time.Duration
		waited    bool // the sender was limited by pacing, not by the window
		least     int
		most      int
	}{
		{"in time", 50 * time.Millisecond, 0, true, 5, 6},
		{"late by 3 ms", 50 * time.Millisecond, 3 * time.Millisecond, true, 35, 36},
		{"late by 1 s", 50 * time.Millisecond, time.Second, true, 255, 256},
		{"late on a short path", time.Millisecond, time.Second, true, 255, 256},
		{"nothing to send for 1 s", 50 * time.Millisecond, time.Second, false, 6, 6},
	} {
		t.Run(c.name, func(t *testing.T) {
			now := clock.Instant(time.Hour)
			model := congestion{
				mode: modeSteady, rate: rate, step: 2, srtt: c.roundTrip, minRTT: c.roundTrip, minRTTAt: now,
			}
			model.leaving(now)

			model.paced = c.waited
			if got := model.leaving(model.nextSend.Add(c.late)); got < c.least || got > c.most {
				t.Errorf("%d datagrams left, want %d to %d", got, c.least, c.most)
			}
		})
	}
}
