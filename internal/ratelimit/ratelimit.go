// Package ratelimit provides a token bucket that reads no clock and takes eight bytes, so that it suits the
// deterministic core and large per-peer tables. It uses the generic cell rate algorithm (ITU-T I.371).
//
// Times are non-negative nanoseconds on any monotonic clock. A Bucket is not safe for concurrent use.
package ratelimit

import (
	"time"
)

// Rate is the refill rate and capacity of a bucket.
type Rate struct {
	interval float64 // nanoseconds per token
	burst    int
}

// PerSecond returns a rate of n tokens per second with a capacity of burst. n must be positive.
func PerSecond(n, burst int) Rate { return Rate{float64(time.Second) / float64(n), burst} }

// Every returns a rate of one token per interval with a capacity of burst.
func Every(interval time.Duration, burst int) Rate { return Rate{float64(interval), burst} }

func (r Rate) refillTime(tokens int) int64 { return int64(float64(tokens) * r.interval) }

// Bucket is the time at which a bucket is full again. The zero value is full, and a smaller value has more tokens.
type Bucket int64

// Full reports whether the bucket has refilled completely.
func (b Bucket) Full(now int64) bool { return int64(b) <= now }

// Has reports whether n tokens are available.
func (b Bucket) Has(now int64, r Rate, n int) bool {
	return n <= r.burst && int64(b)-now <= r.refillTime(r.burst-n)
}

// Spend removes n tokens, going into debt if there are too few.
func (b *Bucket) Spend(now int64, r Rate, n int) { *b = Bucket(max(int64(*b), now) + r.refillTime(n)) }

// Take removes n tokens if they are available, and reports whether it did.
func (b *Bucket) Take(now int64, r Rate, n int) bool {
	ok := b.Has(now, r, n)
	if ok {
		b.Spend(now, r, n)
	}
	return ok
}
