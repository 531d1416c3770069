package daemon

import "sync"

// inbox is a FIFO queue of closures for the reactor goroutine. It has no limit of its own because every source is
// bounded: control clients and their streams, forwarded invocations, storage calls, helper connections and worker
// requests.
type inbox struct {
	wake func()

	mutex   sync.Mutex
	waiting []func()
	spare   []func() // used by run only
}

// attach sets the function that wakes the reactor. Closures posted earlier stay queued.
func (b *inbox) attach(wake func()) {
	b.mutex.Lock()
	b.wake = wake
	waits := len(b.waiting) > 0
	b.mutex.Unlock()
	if waits {
		wake()
	}
}

func (b *inbox) post(f func()) {
	b.mutex.Lock()
	b.waiting = append(b.waiting, f)
	wake := b.wake
	first := len(b.waiting) == 1
	b.mutex.Unlock()
	if first && wake != nil {
		wake()
	}
}

// run calls the queued closures. Those posted meanwhile run at the next wakeup.
func (b *inbox) run() {
	b.mutex.Lock()
	b.waiting, b.spare = b.spare[:0], b.waiting
	b.mutex.Unlock()
	for i, f := range b.spare {
		b.spare[i] = nil
		f()
	}
}
