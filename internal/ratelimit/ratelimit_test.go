package ratelimit

import (
	"testing"
	"time"

	"pgregory.net/rapid"
)

func TestBucketMatchesCountedTokens(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		burst, interval := rapid.IntRange(1, 10).Draw(t, "burst"), rapid.Int64Range(1, 1e9).Draw(t, "interval")
		var bucket Bucket
		now, credit := int64(0), int64(burst)*interval
		for range 60 {
			delay, n := rapid.Int64Range(0, 3*interval).Draw(t, "delay"), rapid.IntRange(1, 4).Draw(t, "n")
			now, credit = now+delay, min(int64(burst)*interval, credit+delay)
			want := credit >= int64(n)*interval
			if want {
				credit -= int64(n) * interval
			}
			if got := bucket.Take(now, Every(time.Duration(interval), burst), n); got != want {
				t.Fatalf("Take(%d) at %d = %t, want %t", n, now, got, want)
			}
		}
	})
}
