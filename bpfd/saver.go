package bpfd

import (
	"sync"
	"sync/atomic"
	"time"
)

// saveWait is how long a new configuration waits for its file before it is applied anyway.
const saveWait = 250 * time.Millisecond

// saver keeps a slow disk from delaying the network. Even an unsynced write can wait many seconds for the file system's
// journal, and the host's workloads would meanwhile keep calling instances that have moved away.
type saver struct {
	next    atomic.Pointer[func()] // the newest write that has not begun
	writing sync.Mutex
}

// save runs write after any write in progress, unless a later call replaces it first. It waits for at most saveWait.
func (s *saver) save(write func()) {
	if s.next.Swap(&write) != nil {
		return // the goroutine of the replaced write runs this one instead
	}

	done := make(chan struct{})
	go func() {
		defer close(done)
		s.writing.Lock()
		defer s.writing.Unlock()

		newest := *s.next.Swap(nil)
		newest()
	}()

	select {
	case <-done:
	case <-time.After(saveWait):
	}
}
