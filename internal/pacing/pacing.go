// Package pacing spreads work over time, so that it leaves CPU, disks and links to the workloads.
package pacing

import (
	"context"
	"io"
	"time"
)

const (
	// Work goes on for at least burstMin between two rests.
	burstMin = 50 * time.Millisecond
	// RestMax is the longest rest.
	RestMax = time.Second
)

// Begin returns the function that one goroutine calls after each small step of its work. restAfter says how long to rest after
// some work.
func Begin(ctx context.Context, restAfter func(worked time.Duration) time.Duration) (rest func()) {
	resumed := time.Now()
	return func() {
		worked := time.Since(resumed)
		if worked < burstMin {
			return
		}

		select {
		case <-ctx.Done():
		case <-time.After(min(restAfter(worked), RestMax)):
		}
		resumed = time.Now()
	}
}

// Writer calls Rest after each write.
type Writer struct {
	To   io.Writer
	Rest func()
}

// Write implements io.Writer.
func (w Writer) Write(p []byte) (int, error) {
	defer w.Rest()
	return w.To.Write(p)
}
