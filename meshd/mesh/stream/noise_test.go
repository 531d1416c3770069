package stream

import (
	"testing"
	"time"

	"colloid.net/internal/testenv"
)

// Frequent scheduling stalls close to the RTT must not be mistaken for congestion, even with 1% loss. The targets allow
// for each end being stalled a fifth to a third of the time.
// Covers: F151.
func TestBusyHostsStayFast(t *testing.T) {
	testenv.Full(t)
	path := link{delay: 25 * time.Millisecond}
	lossy := link{delay: 25 * time.Millisecond, loss: 0.01}
	for _, c := range []struct {
		name  string
		link  link
		noise noise
		want  float64 // MB/s
	}{
		{"5 ms", path, noise{every: 20 * time.Millisecond, atMost: 5 * time.Millisecond}, 20},
		{"20 ms", path, noise{every: 40 * time.Millisecond, atMost: 20 * time.Millisecond}, 15},
		{"40 ms", path, noise{every: 80 * time.Millisecond, atMost: 40 * time.Millisecond}, 12},
		{"100 ms", path, noise{every: 200 * time.Millisecond, atMost: 100 * time.Millisecond}, 8},
		{"5 ms, loss", lossy, noise{every: 20 * time.Millisecond, atMost: 5 * time.Millisecond}, 3},
		{"20 ms, loss", lossy, noise{every: 40 * time.Millisecond, atMost: 20 * time.Millisecond}, 3},
		{"40 ms, loss", lossy, noise{every: 80 * time.Millisecond, atMost: 40 * time.Millisecond}, 3},
		{"100 ms, loss", lossy, noise{every: 200 * time.Millisecond, atMost: 100 * time.Millisecond}, 3},
	} {
		t.Run(c.name, func(t *testing.T) {
			c.noise.cost = 20 * time.Microsecond
			size := 24 << 20
			if c.link.loss > 0 {
				size = 8 << 20
			}

			for seed := range uint64(2) {
				got := noisyThroughput(t, seed+1, c.link, c.noise, size) / 1e6
				t.Logf("%.1f MB/s", got)
				if got < c.want {
					t.Errorf("%.1f MB/s, want %.0f", got, c.want)
				}
			}
		})
	}
}

// Small virtual machines lose their CPU for longer than a round trip, and may have coarse timers.
func TestTheRateDoesNotCollapseOnSlowHosts(t *testing.T) {
	const cost = 200 * time.Microsecond // allows 5.4 MB/s
	for name, c := range map[string]struct {
		noise noise
		want  float64 // MB/s
	}{
		"coarse timers":    {noise{cost: cost, tick: 10 * time.Millisecond}, 2},
		"a third of a CPU": {noise{cost: cost, tick: 4 * time.Millisecond, every: 10 * time.Millisecond, atMost: 20 * time.Millisecond}, 0.3},
	} {
		got := noisyThroughput(t, 1, link{delay: 5 * time.Millisecond}, c.noise, 6<<20) / 1e6
		t.Logf("%s: %.2f MB/s", name, got)
		if got < c.want {
			t.Errorf("%s: %.2f MB/s, want %.1f", name, got, c.want)
		}
	}
}
