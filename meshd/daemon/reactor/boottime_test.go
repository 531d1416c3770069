package reactor

import (
	"testing"
	"time"
)

// interrupted returns clock readings of a host with one day of uptime, each delayed by the given gap.
func interrupted(gaps ...time.Duration) func(time.Time) reading {
	const age = int64(24 * time.Hour)
	calls := 0
	return func(time.Time) reading {
		gap := gaps[min(calls, len(gaps)-1)]
		before := int64(calls) * int64(10*time.Millisecond)
		calls++
		return reading{before: before, boot: age + before + int64(gap)/2, after: before + int64(gap), known: true}
	}
}

// The clock must be right from the start even if every reading is preempted. A later jump by the host's uptime would
// fire the boot timeout.
// Covers: F5, F11.
func TestBootClockStartsCorrectlyUnderLoad(t *testing.T) {
	for name, gaps := range map[string][]time.Duration{
		"quiet":  {time.Microsecond},
		"once":   {40 * time.Millisecond, time.Microsecond},
		"always": {40 * time.Millisecond, 9 * time.Millisecond, 12 * time.Millisecond},
	} {
		c := newBootClock(interrupted(gaps...))
		before := c.offset.Load()
		if late := int64(24*time.Hour) - before; late < 0 || late > int64(9*time.Millisecond) {
			t.Errorf("%s: begins %v late", name, time.Duration(late))
		}

		c.read = interrupted(time.Microsecond)
		c.compare()
		if jump := c.offset.Load() - before; jump < 0 || jump > int64(9*time.Millisecond) {
			t.Errorf("%s: jumps by %v", name, time.Duration(jump))
		}
	}
}
