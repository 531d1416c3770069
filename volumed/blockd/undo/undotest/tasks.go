package undotest

import (
	"iter"
	"math/rand/v2"
	"slices"
	"sync"
)

// Scheduler runs blocking code as coroutines, in an order that depends only on its source of randomness.
type Scheduler struct {
	random     *rand.Rand
	tasks      []*task
	running    *task
	isStopping bool
}

type task struct {
	resume func() (struct{}, bool)
	stop   func()
	yield  func(struct{}) bool
	delay  int // the turns that it skips
}

// stopped is the panic that unwinds a task.
type stopped struct{}

func (s *Scheduler) spawn(run func()) {
	t := &task{}
	t.resume, t.stop = iter.Pull(func(yield func(struct{}) bool) {
		defer func() {
			if s.isStopping {
				_ = recover()
			}
		}()

		t.yield = yield
		run()
	})
	s.tasks = append(s.tasks, t)
}

// Step runs one task until it yields.
func (s *Scheduler) Step() {
	if len(s.tasks) == 0 {
		return
	}

	t := s.tasks[s.random.IntN(len(s.tasks))]
	if t.delay > 0 {
		t.delay--
		return
	}

	s.running = t
	if _, isAlive := t.resume(); !isAlive {
		s.tasks = slices.DeleteFunc(s.tasks, func(other *task) bool { return other == t })
	}
}

// Yield lets the other tasks run. A device calls it wherever a real one could block.
func (s *Scheduler) Yield() {
	if s.isStopping || !s.running.yield(struct{}{}) {
		panic(stopped{})
	}
}

// Stall is like Yield, but sometimes lasts for many whole operations of the other tasks.
func (s *Scheduler) Stall() {
	if s.random.IntN(8) == 0 {
		s.running.delay = s.random.IntN(200)
	}
	s.Yield()
}

func (s *Scheduler) await(isDone func() bool) {
	for !isDone() {
		s.Yield()
	}
}

// Stop ends all tasks where they are, as the end of a process does. No task may call it.
func (s *Scheduler) Stop() {
	s.isStopping = true
	for _, t := range s.tasks {
		t.stop()
	}

	s.tasks = nil
	s.isStopping = false
}

// lock implements sync.Locker for tasks.
type lock struct {
	*Scheduler
	isHeld bool
}

func (s *Scheduler) newLock() sync.Locker { return &lock{Scheduler: s} }

func (l *lock) Lock() {
	if l.isStopping { // a deferred call
		return
	}

	l.Yield()
	l.await(func() bool { return !l.isHeld })
	l.isHeld = true
}

func (l *lock) Unlock() { l.isHeld = false }
