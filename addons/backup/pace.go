package backup

import (
	"context"
	"io"
	"sync/atomic"
	"time"

	"colloid.net/internal/pacing"
)

// restWindowMax is the longest time after its start in which a scheduled backup rests.
const restWindowMax = 150 * time.Second

// pace spreads work over time, so that it leaves CPU, disks and links to the workloads. A nil *pace never rests.
type pace struct {
	ratio     time.Duration // of rest to work
	until     time.Time     // when the rests end; zero for never
	isAwaited func() bool   // an operator is waiting, so there is no rest now
	rested    atomic.Int64  // nanoseconds so far
}

// restWindow returns for how long a scheduled backup may rest.
func (p Policy) restWindow() time.Duration { return min(p.Every/2, restWindowMax) }

// backgroundPace is for work that can take hours. It leaves the hosts alone for half of the time.
func (u *unit) backgroundPace() *pace { return &pace{ratio: 1, isAwaited: u.isAwaited} }

func (u *unit) isAwaited() bool { return u.waiters.Load() > 0 || u.isAwaitedElsewhere.Load() }

// total returns the sum of the rests so far.
func (p *pace) total() time.Duration {
	if p == nil {
		return 0
	}
	return min(time.Duration(p.rested.Load()), restWindowMax) // several uploads can rest at once
}

// restAfter returns how long to rest after some work.
func (p *pace) restAfter(worked time.Duration, now time.Time) time.Duration {
	if p.isAwaited() {
		return 0
	}

	rest := min(p.ratio*worked, pacing.RestMax)
	if !p.until.IsZero() {
		rest = min(rest, p.until.Sub(now))
	}
	return max(0, rest)
}

// begin returns the function that one goroutine calls after each small step of its work.
func (p *pace) begin(ctx context.Context) (rest func()) {
	if p == nil {
		return func() {}
	}

	return pacing.Begin(ctx, func(worked time.Duration) time.Duration {
		duration := p.restAfter(worked, time.Now())
		p.rested.Add(int64(duration))
		return duration
	})
}

// pacedStorage rests while it transfers files.
type pacedStorage struct {
	storage
	pace *pace
}

func (s pacedStorage) save(ctx context.Context, cluster, file string, tags []string, produce func(context.Context, io.Writer) error) (uint64, error) {
	return s.storage.save(ctx, cluster, file, tags, func(ctx context.Context, to io.Writer) error {
		return produce(ctx, pacing.Writer{To: to, Rest: s.pace.begin(ctx)})
	})
}

func (s pacedStorage) dump(ctx context.Context, snapshotID, file string, to io.Writer) error {
	return s.storage.dump(ctx, snapshotID, file, pacing.Writer{To: to, Rest: s.pace.begin(ctx)})
}
