package reactor

import (
	"net/netip"
	"runtime"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/meshd/clock"
)

// Moving the deadline on every datagram does not rearm the timer each time, and an idle reactor sleeps.
// Covers: F130.
func TestIdleReactorSleeps(t *testing.T) {
	onBothDrivers(t, func(t *testing.T, driver string) {
		r := open(t, small(driver, loopback4))
		run(t, r, &script{deadline: func() clock.Instant { return r.Now().Add(time.Minute) }})
		roundTripEventually(t, r)
		before, used := r.Counters().Sleeps, cpuTime(t)
		time.Sleep(300 * time.Millisecond)
		if sleeps := r.Counters().Sleeps - before; sleeps > 2 {
			t.Errorf("%d wake-ups while idle", sleeps)
		}

		// A busy loop would use the whole interval.
		if used = cpuTime(t) - used; used > 150*time.Millisecond {
			t.Errorf("used %v of 300 ms while idle", used)
		}
	})
}

// A full batch that empties the socket must not cause busy polling.
// Covers: F130.
func TestReactorSleepsAfterAFullBatch(t *testing.T) {
	onBothDrivers(t, func(t *testing.T, driver string) {
		r := open(t, small(driver, loopback4))
		var received atomic.Int32
		run(t, r, &script{datagram: func(netip.AddrPort, netip.Addr, []byte) {
			if received.Add(1) == 1 {
				time.Sleep(100 * time.Millisecond) // let the datagrams queue up
			}
		}})

		c := dial(t, r.LocalAddress())
		for n := range 1 + receiveFirst {
			if _, err := c.Write([]byte("x")); err != nil {
				t.Fatal(err)
			}
			if n == 0 {
				time.Sleep(20 * time.Millisecond)
			}
		}

		testenv.Eventually(t, "all have arrived", func() bool { return received.Load() == 1+receiveFirst })
		used := cpuTime(t)
		time.Sleep(300 * time.Millisecond)
		if used = cpuTime(t) - used; used > 150*time.Millisecond {
			t.Errorf("used %v of 300 ms while idle", used)
		}
	})
}

// cpuTime returns the CPU time used by this process.
func cpuTime(t *testing.T) time.Duration {
	t.Helper()
	var usage unix.Rusage
	if err := unix.Getrusage(unix.RUSAGE_SELF, &usage); err != nil {
		t.Fatal(err)
	}
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

// An idle cell still has timers. Each should wake a few threads once, and not set the Go runtime's monitor thread
// polling, which takes dozens of context switches.
func TestTimerCostsFewContextSwitches(t *testing.T) {
	const (
		ticks       = 15
		interval    = 25 * time.Millisecond
		switchesMax = 16
	)

	onBothDrivers(t, func(t *testing.T, driver string) {
		r := open(t, small(driver, loopback4))
		next := r.Now()
		var counts []int64
		done := make(chan struct{})

		stop := run(t, r, &script{
			deadline: func() clock.Instant { return next },
			tick: func() {
				runtime.Gosched() // as in a daemon, where other goroutines run too

				var usage unix.Rusage
				unix.Getrusage(unix.RUSAGE_SELF, &usage)
				counts = append(counts, usage.Nvcsw)

				next = r.Now().Add(interval)
				if len(counts) == ticks {
					close(done)
				}
			},
		})
		<-done
		stop()

		// The median leaves out the ticks during which the reactor was preempted.
		var switches []int64
		for i := range ticks - 1 {
			switches = append(switches, counts[i+1]-counts[i])
		}

		slices.Sort(switches)
		t.Logf("context switches for each tick: %v", switches)
		if median := switches[len(switches)/2]; median > switchesMax {
			t.Errorf("a tick takes %d context switches, want at most %d", median, switchesMax)
		}
	})
}
