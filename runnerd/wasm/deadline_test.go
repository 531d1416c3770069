package wasm

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

// Only the current invocation's deadline counts, and an idle watchdog does not wake.
// Covers: F144.
func TestOneTimerServesAllDeadlines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var d watchdog
		ended := func(c context.Context) bool {
			synctest.Wait()
			select {
			case <-c.Done():
				if c.Err() != context.DeadlineExceeded {
					t.Fatalf("%v", c.Err())
				}
				return true
			default:
				if c.Err() != nil {
					t.Fatalf("%v", c.Err())
				}
				return false
			}
		}

		first := d.begin(time.Second)
		time.Sleep(900 * time.Millisecond)
		d.end()
		if second := d.begin(time.Second); second != first { // the first invocation's timer fires during the second
			t.Fatal("a live context was replaced")
		}

		time.Sleep(999 * time.Millisecond)
		if ended(first) {
			t.Fatal("ended before the deadline")
		}

		time.Sleep(2 * time.Millisecond)
		if !ended(first) {
			t.Fatal("did not end at the deadline")
		}

		d.end()
		long := d.begin(time.Minute)
		if long == first || ended(long) {
			t.Fatal("an expired context was reused for the next invocation")
		}

		d.end()
		short := d.begin(10 * time.Millisecond) // earlier than the armed timer
		time.Sleep(11 * time.Millisecond)
		if !ended(short) {
			t.Fatal("the timer kept the previous, longer deadline")
		}

		d.end()
		idle := d.begin(time.Second)
		d.end()
		time.Sleep(time.Hour)
		if ended(idle) || !d.fires.IsZero() {
			t.Fatalf("idle: ended %v, armed until %v", ended(idle), d.fires)
		}
	})
}
