package launcher

import "time"

// Restart backoff.
const (
	BackoffMin = 100 * time.Millisecond
	BackoffMax = 10 * time.Second
	// BackoffReset is how long a child must run for its backoff to reset.
	BackoffReset = 30 * time.Second
)

// backoff computes the delay before a restart.
type backoff struct {
	min, max, reset time.Duration
	next            time.Duration
}

// after returns the delay that follows a run of the given duration.
func (b *backoff) after(ran time.Duration) time.Duration {
	if b.next == 0 || ran >= b.reset {
		b.next = b.min
	}
	pause := b.next
	b.next = min(2*b.next, b.max)
	return pause
}
