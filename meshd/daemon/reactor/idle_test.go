package reactor

import (
	"net/netip"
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
