// Package background does the slow work of a daemon, so that its event loop never waits for a disk and no failure is final.
//
// A Writer runs short writes in order. Cleanups runs removals, which can take long, side by side.
package background

import (
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"
)

const (
	// QueueMax is the number of queued writes, or of clean-ups, from which a daemon refuses new work.
	QueueMax = 1024
	// queueLimit is the number of queued writes at which a daemon stops reading requests. The space above QueueMax is for
	// stops and their audit entries.
	queueLimit = 16 * QueueMax

	// AlarmAfter is how long a write may take, or a clean-up may keep failing, before that is a problem.
	AlarmAfter = 10 * time.Second

	retryFirst = 100 * time.Millisecond
	retryMax   = 10 * time.Second
)

// Errors of a Writer.
var (
	ErrFull    = errors.New("too much work is waiting for the host's disk")
	ErrStalled = errors.New("the host's disk does not respond")
)

func nextDelay(delay time.Duration) time.Duration { return min(max(2*delay, retryFirst), retryMax) }

// Writer runs writes one at a time, in the order in which they were queued. Queueing never blocks or fails: a daemon
// bounds the queue with Admit and AwaitSpace.
//
// The zero value is ready to use, and is safe for concurrent use.
type Writer struct {
	mutex    sync.Mutex
	queue    []*write  // the first is in progress
	began    time.Time // when that one began
	files    map[string]*file
	isClosed bool
}

type write struct {
	run  func()
	done chan struct{}
}

// file is the state of a name whose newest content is not saved yet.
type file struct {
	save     func() error
	isQueued bool

	failure error // of the last attempt
	delay   time.Duration
	retry   *time.Timer
}

// Add queues a write that runs exactly once.
func (w *Writer) Add(run func()) {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	w.add(run)
}

func (w *Writer) add(run func()) {
	w.queue = append(w.queue, &write{run: run, done: make(chan struct{})})
	if len(w.queue) == 1 {
		w.began = time.Now()
		go w.drain()
	}
}

func (w *Writer) drain() {
	w.mutex.Lock()
	defer w.mutex.Unlock()

	for len(w.queue) > 0 {
		next := w.queue[0]
		w.began = time.Now()

		w.mutex.Unlock()
		next.run()
		w.mutex.Lock()

		w.queue[0] = nil
		w.queue = w.queue[1:]
		close(next.done)
	}
}

// Put queues a write that replaces the whole content of the file called name. If an earlier write of that file is still
// queued, save takes its place. If save fails, it is repeated with a back-off until it succeeds or is replaced.
func (w *Writer) Put(name string, save func() error) {
	w.mutex.Lock()
	defer w.mutex.Unlock()

	if w.files == nil {
		w.files = map[string]*file{}
	}
	if w.files[name] == nil {
		w.files[name] = new(file)
	}

	w.files[name].save = save
	w.queueFile(name)
}

func (w *Writer) queueFile(name string) {
	f := w.files[name]
	if f == nil || f.isQueued || w.isClosed {
		return
	}
	if f.retry != nil {
		f.retry.Stop()
	}

	f.isQueued = true
	w.add(func() { w.saveFile(name, f) })
}

func (w *Writer) saveFile(name string, f *file) {
	w.mutex.Lock()
	save, hasFailed := f.save, f.failure != nil
	f.isQueued = false
	w.mutex.Unlock()

	err := save()
	if err != nil && !hasFailed {
		slog.Error("cannot save a file, and will try again", "file", name, "error", err)
	}

	w.mutex.Lock()
	defer w.mutex.Unlock()

	f.failure = err
	switch {
	case f.isQueued: // newer content follows
	case err == nil:
		delete(w.files, name)
	default:
		f.delay = nextDelay(f.delay)
		f.retry = time.AfterFunc(f.delay, func() {
			w.mutex.Lock()
			defer w.mutex.Unlock()
			w.queueFile(name)
		})
	}
}

// Abandon gives up the unsaved content of a file, and waits until no write of it is in progress.
func (w *Writer) Abandon(name string) {
	w.Put(name, func() error { return nil })
	<-w.Flushed()
}

// nothingPending is a closed channel.
var nothingPending = func() chan struct{} {
	done := make(chan struct{})
	close(done)
	return done
}()

// Flushed returns a channel that is closed once all writes that are queued now have succeeded or failed. An action that
// starts, grants or deletes something waits for it, off the event loop.
func (w *Writer) Flushed() <-chan struct{} {
	w.mutex.Lock()
	defer w.mutex.Unlock()

	if len(w.queue) == 0 {
		return nothingPending
	}
	return w.queue[len(w.queue)-1].done
}

// Admit returns ErrFull if the daemon must refuse new work.
func (w *Writer) Admit() error {
	if w.length() >= QueueMax {
		return ErrFull
	}
	return nil
}

// AwaitSpace blocks if even the space for stops is used up. Call it off the event loop, before reading a request.
func (w *Writer) AwaitSpace() {
	if w.length() >= queueLimit {
		<-w.Flushed()
	}
}

func (w *Writer) length() int {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	return len(w.queue)
}

// Stalled returns ErrStalled if the write in progress has taken at least limit.
func (w *Writer) Stalled(limit time.Duration) error {
	w.mutex.Lock()
	defer w.mutex.Unlock()

	if len(w.queue) > 0 && time.Since(w.began) >= limit {
		return ErrStalled
	}
	return nil
}

// Failure returns the error of the last attempt to save a file.
func (w *Writer) Failure(name string) error {
	w.mutex.Lock()
	defer w.mutex.Unlock()

	if f := w.files[name]; f != nil {
		return f.failure
	}
	return nil
}

// Err returns the cause for an alarm: a write has taken AlarmAfter, or a file cannot be saved.
func (w *Writer) Err() error {
	if err := w.Stalled(AlarmAfter); err != nil {
		return err
	}

	w.mutex.Lock()
	defer w.mutex.Unlock()

	for _, name := range slices.Sorted(maps.Keys(w.files)) {
		if err := w.files[name].failure; err != nil {
			return err
		}
	}
	return nil
}

// Close tries once more to save the files that have failed, and waits for all writes. Put has no effect afterwards.
func (w *Writer) Close() {
	w.mutex.Lock()
	for name := range w.files {
		w.queueFile(name)
	}
	w.isClosed = true
	w.mutex.Unlock()

	for w.length() > 0 { // a write may queue another
		<-w.Flushed()
	}
}
