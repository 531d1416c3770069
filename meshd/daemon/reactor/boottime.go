package reactor

import (
	"sync/atomic"
	"time"

	"colloid.net/meshd/clock"
	"golang.org/x/sys/unix"
)

// bootClock derives CLOCK_BOOTTIME from Go's monotonic clock, avoiding a system call. The offset between them grows
// only when the host is suspended.
type bootClock struct {
	start  time.Time
	offset atomic.Int64
	// checked is the monotonic reading at the last comparison with the kernel.
	checked atomic.Int64
	read    func(start time.Time) reading
}

// Offset measurements are noisy. Only increases above offsetNoise are applied, so the clock never runs backwards.
const (
	offsetNoise   = int64(time.Millisecond)
	checkInterval = int64(100 * time.Millisecond)
)

// boot is shared by all reactors of the process so that their instants can be compared.
var boot = newBootClock(readBootTime)

// firstReadings limits the attempts to get an uninterrupted first measurement.
const firstReadings = 100

// newBootClock starts with the best of several measurements, even if all are noisy. Otherwise the clock would later
// jump by the host's uptime and fire every timeout.
func newBootClock(read func(start time.Time) reading) *bootClock {
	c := &bootClock{start: time.Now(), read: read}
	best := reading{after: 1<<63 - 1}
	for range firstReadings {
		r := c.read(c.start)
		if !r.known {
			return c // CLOCK_BOOTTIME exists since Linux 2.6.39
		}
		if r.gap() < best.gap() {
			best = r
		}
		if best.gap() <= offsetNoise/2 {
			break
		}
	}

	c.checked.Store(best.after)
	c.offset.Store(best.boot - best.after)
	return c
}

// reading is a kernel clock sample bracketed by two samples of Go's monotonic clock, in nanoseconds.
type reading struct {
	before, boot, after int64
	known               bool
}

func (r reading) gap() int64 { return r.after - r.before }

func readBootTime(start time.Time) (r reading) {
	var ts unix.Timespec
	r.before = int64(time.Since(start))
	r.known = unix.ClockGettime(unix.CLOCK_BOOTTIME, &ts) == nil
	r.boot, r.after = ts.Nano(), int64(time.Since(start))
	return r
}

func (c *bootClock) now() clock.Instant {
	return clock.Instant(int64(time.Since(c.start)) + c.offset.Load())
}

// refresh detects a suspend. It runs after each sleep but reads the kernel clock at most every 100 ms.
func (c *bootClock) refresh() {
	if int64(time.Since(c.start))-c.checked.Load() >= checkInterval {
		c.compare()
	}
}

func (c *bootClock) compare() {
	r := c.read(c.start)
	if !r.known || r.gap() > offsetNoise/2 {
		return // preempted during the measurement; retry after the next sleep
	}
	c.checked.Store(r.after)
	c.raise(r.boot-r.after, offsetNoise)
}

// reached advances the clock to an instant whose kernel timer has fired.
func (c *bootClock) reached(instant clock.Instant) {
	c.raise(int64(instant)-int64(time.Since(c.start)), 0)
}

func (c *bootClock) raise(offset, noise int64) {
	for {
		old := c.offset.Load()
		if offset-old <= noise || c.offset.CompareAndSwap(old, offset) {
			return
		}
	}
}
