package background

import (
	"os"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestWriterKeepsOrderAndOnlyTheNewestContent(t *testing.T) {
	var w Writer
	var got []string
	note := func(text string) func() error {
		return func() error { got = append(got, text); return nil }
	}

	disk := make(chan struct{})
	w.Add(func() { <-disk })
	w.Put("a", note("old a"))
	w.Put("b", note("b"))
	w.Put("a", note("new a"))
	close(disk)
	w.Close()

	if want := []string{"new a", "b"}; !slices.Equal(got, want) {
		t.Errorf("wrote %q, want %q", got, want)
	}
}

func TestFullWriterRefusesWorkAndDropsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var w Writer
		written := 0
		w.Add(func() { time.Sleep(time.Hour) })
		for range QueueMax {
			w.Add(func() { written++ })
		}

		w.AwaitSpace() // stops are still read
		time.Sleep(AlarmAfter)
		if w.Admit() != ErrFull || w.Err() != ErrStalled {
			t.Errorf("Admit: %v, Err: %v", w.Admit(), w.Err())
		}

		for range queueLimit {
			w.Add(func() { written++ })
		}
		w.AwaitSpace()
		if written != QueueMax+queueLimit || w.Admit() != nil || w.Err() != nil {
			t.Errorf("%d writes, Admit: %v, Err: %v", written, w.Admit(), w.Err())
		}
	})
}

// failFor returns work that fails for some time, and counts its attempts.
func failFor(duration time.Duration, attempts *atomic.Int32) func() error {
	end := time.Now().Add(duration)
	return func() error {
		attempts.Add(1)
		if time.Now().Before(end) {
			return os.ErrPermission
		}
		return nil
	}
}

func TestFailuresAreRetriedWithABackoff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var w Writer
		var c Cleanups
		var writes, removals, later atomic.Int32
		w.Put("file", failFor(time.Minute, &writes))
		c.Go("path", failFor(time.Minute, &removals))
		c.Go("path", failFor(0, &later))
		<-c.Go("other", func() error { return nil })

		time.Sleep(time.Second)
		if err := c.Err(AlarmAfter); err != nil {
			t.Errorf("a brief failure is an alarm: %v", err)
		}

		time.Sleep(AlarmAfter)
		if w.Err() == nil || c.Err(AlarmAfter) == nil || later.Load() != 0 {
			t.Errorf("while failing: %v, %v, %d later attempts", w.Err(), c.Err(AlarmAfter), later.Load())
		}

		time.Sleep(time.Minute)
		if w.Err() != nil || c.IsPending("path") || later.Load() != 1 {
			t.Errorf("afterwards: %v, %v, %d later attempts", w.Err(), c.Err(0), later.Load())
		}
		if writes.Load() > 20 || removals.Load() > 20 {
			t.Errorf("%d and %d attempts in a minute", writes.Load(), removals.Load())
		}
	})
}

func TestCloseWaitsForWorkButNotForSuccess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c Cleanups
		var failing, nested atomic.Int32
		c.Go("failing", func() error { failing.Add(1); return os.ErrPermission })
		c.Go("slow", func() error {
			time.Sleep(time.Hour)
			c.Go("nested", failFor(0, &nested))
			return nil
		})

		synctest.Wait()
		c.Close()
		<-c.Go("late", failFor(0, &nested))
		if failing.Load() != 2 || nested.Load() != 1 {
			t.Errorf("%d and %d attempts, want 2 and 1", failing.Load(), nested.Load())
		}
	})
}
