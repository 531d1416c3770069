package shim

import (
	"testing"
	"time"

	"colloid.net/ipc/fence"
)

func TestBootTimerExpiresAtItsLatestSetting(t *testing.T) {
	timer, err := newBootTimer()
	if err != nil {
		t.Fatal(err)
	}

	for _, delay := range []time.Duration{20 * time.Millisecond, -time.Millisecond, 20 * time.Millisecond} {
		timer.set(fence.Forever)
		due := fence.Now() + int64(delay)
		timer.set(due)

		select {
		case <-timer.expired:
		case <-time.After(time.Minute):
			t.Fatalf("a timer that was due in %v has not expired", delay)
		}
		if early := due - fence.Now(); early > 0 {
			t.Errorf("the timer has expired %v early", time.Duration(early))
		}
	}
}
