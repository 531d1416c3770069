package store

import (
	"fmt"
	"slices"
)

// A change to the image or a view takes effect in memory at once, and reaches the files later, through one ordered queue.
// A Reading lays the queued changes over what it finds in the files. Losing the queue is no worse than losing the page
// cache, because a checkpoint waits for it.

const (
	// tasksPerBatch keeps a batch short, so that the time it takes tells a slow disk from one that hangs.
	tasksPerBatch = 64
	// taskOverhead is what a task adds to the backlog besides its data, in bytes.
	taskOverhead = 256
	// holeDiscount is how many bytes of a hole count as one of data. A hole takes no memory, but it delays later tasks.
	holeDiscount = 64
)

// task is an element of the queue.
type task struct {
	// target is the file whose contents change within span, or nil if none does.
	target *sectorFile
	span
	data    []byte  // the new contents; nil for zeros
	missing []int64 // the offsets of the sectors that are stored as bad
	isCopy  bool    // the new contents are unknown until the task has run
	isHole  bool    // it frees its span
	growth  int64   // what it adds to the bytes of the allocated extents

	hasBegun bool // it is in a batch

	run  func() error // runs concurrently with the store's methods; may be nil
	done func()       // called by FinishBatch; may be nil
	view *View        // if set, an error ends only this view
	err  error
}

func (t *task) cost() int64 {
	if t.isHole {
		return t.length/holeDiscount + taskOverhead
	}
	return int64(len(t.data)) + taskOverhead
}

func (s *Store) enqueue(t *task) {
	s.queue = append(s.queue, t)
	s.backlog += t.cost()
	if t.target != &s.image { // a view, a scrub or a checkpoint waits for it
		s.Expedite()
	}

	for _, reading := range s.readings {
		reading.note(t)
	}
}

func writeTask(target *sectorFile, p []byte, offset int64, missing []int64) *task {
	t := &task{target: target, span: span{offset, int64(len(p))}, data: p, missing: missing}
	t.run = func() error { return target.write(p, offset, missing) }
	return t
}

func zeroTask(target *sectorFile, part span) *task {
	return &task{target: target, span: part, run: func() error { return target.zero(part.offset, part.length) }}
}

// initializeTask writes the checksums of an extent of zeros that a view has not written.
func initializeTask(target *sectorFile, extent span) *task {
	return &task{target: target, span: extent, run: func() error { return target.expectZeros(extent.offset, extent.length) }}
}

// AfterWrites makes FinishBatch call done once all earlier changes have reached the files.
func (s *Store) AfterWrites(done func()) { s.enqueue(&task{done: done}) }

// Backlog returns the bytes of memory that the queue holds. The caller has to bound it.
func (s *Store) Backlog() int64 { return s.backlog }

// Expedite makes the changes that are now queued due, however few they are.
func (s *Store) Expedite() { s.due = len(s.queue) }

// Batch is the head of the queue on its way to the files. A store has at most one at a time.
type Batch struct {
	tasks []*task
	next  int // the first task that has not run
}

// BeginBatch returns the next batch, or nil if none is due. Small changes are collected, which saves each commit the
// waking of a thread. The caller runs the result and, if that succeeds, passes it to FinishBatch.
func (s *Store) BeginBatch() *Batch {
	if s.due == 0 && s.backlog < s.extents.size {
		return nil
	}

	b := &Batch{tasks: slices.Clone(s.queue[:min(len(s.queue), tasksPerBatch)])}
	for _, t := range b.tasks {
		t.hasBegun = true
	}
	return b
}

// Run does the I/O. It may run concurrently with the store's methods. After an error for which IsFull holds, another
// call continues the batch. After any other, the store must be opened again.
func (b *Batch) Run() error {
	for _, t := range b.tasks {
		if len(t.data) > 0 {
			t.target.loadChecksums(t.span)
		}
	}

	for ; b.next < len(b.tasks); b.next++ {
		t := b.tasks[b.next]
		if t.run != nil {
			t.err = t.run()
		}
		if t.err != nil && t.view == nil {
			return fmt.Errorf("update image: %w", t.err)
		}
	}

	return nil
}

// FinishBatch removes a completed batch from the queue.
func (s *Store) FinishBatch(b *Batch) {
	s.queue = slices.Delete(s.queue, 0, len(b.tasks))
	s.due = max(0, s.due-len(b.tasks))

	for _, t := range b.tasks {
		s.backlog -= t.cost()
		s.occupied += t.growth
		if t.err != nil {
			t.view.Fail(fmt.Errorf("save a changed extent: %w", t.err))
		}
		if t.done != nil {
			t.done()
		}
	}
}

// Drain empties the queue, for a caller that can wait for the disk. No batch may be running.
func (s *Store) Drain() error {
	for len(s.queue) > 0 {
		s.Expedite()
		batch := s.BeginBatch()
		if err := batch.Run(); err != nil {
			return err
		}
		s.FinishBatch(batch)
	}

	return nil
}
