// Package ratelog logs failures that a daemon survives and may meet again at once, such as those of a full disk.
package ratelog

import (
	"log/slog"
	"slices"
	"sync"
	"time"

	"colloid.net/internal/ratelimit"
)

const (
	burst    = 5
	interval = 5 * time.Minute
)

var (
	started = time.Now()
	process limiter
)

// Warn is like slog.Warn, but writes a message five times and then once in five minutes. The field "omitted" counts the calls that were
// dropped since the previous line. The message must be a constant, because each one is remembered.
func Warn(message string, fields ...any) {
	omitted, isAllowed := process.admit(message, time.Since(started))
	if !isAllowed {
		return
	}

	if omitted > 0 {
		fields = append(slices.Clip(fields), "omitted", omitted)
	}
	slog.Warn(message, fields...)
}

type limiter struct {
	mutex     sync.Mutex
	byMessage map[string]allowance
}

type allowance struct {
	bucket  ratelimit.Bucket
	omitted int
}

func (l *limiter) admit(message string, now time.Duration) (omitted int, isAllowed bool) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if l.byMessage == nil {
		l.byMessage = map[string]allowance{}
	}

	a := l.byMessage[message]
	if !a.bucket.Take(int64(now), ratelimit.Every(interval, burst), 1) {
		a.omitted++
		l.byMessage[message] = a
		return 0, false
	}

	l.byMessage[message] = allowance{bucket: a.bucket}
	return a.omitted, true
}
