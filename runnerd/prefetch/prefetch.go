// Package prefetch pulls images and compiles modules before they are needed, so that a failover or update starts
// quickly. The requests of a lane take turns, and launches go first.
//
// Requests belong to the current meshd connection. When it closes, queued requests are dropped and running ones
// finish without an answer.
package prefetch

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"colloid.net/internal/audit"
	"colloid.net/internal/workload"
	"colloid.net/runnerd/backend"
)

const (
	queuedMax     = 64   // per lane
	answersMax    = 1024 // unsent answers
	pinsMax       = 1024
	pinLifetime   = 7 * time.Hour    // meshd repeats its requests every 6 hours
	pinGrace      = 15 * time.Minute // for a reconnected meshd to repeat its requests
	yieldTimeout  = 10 * time.Second // longest wait for launches
	yieldInterval = 100 * time.Millisecond

	// An image's turn ends after turnLength, because its registry may have stalled. It then continues beside the next request,
	// with at most runningMax in a lane.
	turnLength = 30 * time.Second
	runningMax = 4
)

// Results of Host.LaunchResult that produce no answer.
var (
	ErrLaunching = errors.New("the instance is launching")
	ErrDenied    = errors.New("the instance was denied")
)

// Host is the queue's interface to the supervisor. Only Post and Busy are called outside its loop.
type Host interface {
	Post(func()) // runs the function on the loop
	Busy() bool  // reports whether a launch is in progress
	Check(*workload.Spec) error
	Instances() []backend.InstanceID
	LaunchResult(backend.InstanceID) error // nil if the launch succeeded
}

// Queue holds the prefetch requests of a host. Except for Wait, its methods must be called on the host's loop.
type Queue struct {
	host      Host
	audit     *audit.Log
	connected bool
	requests  map[backend.InstanceID]*request
	queued    map[lane][]*request
	running   map[*request]bool           // true during its turn
	following map[backend.InstanceID]bool // instances whose launch result is the answer
	answers   []answer
	pins      map[backend.InstanceID]pin
	work      sync.WaitGroup
}

// lane is a class of requests that wait for each other.
type lane struct {
	runtime  workload.Runtime
	isUrgent bool
}

// laneOf keeps an update or a move from waiting for the images that other workloads might need after a failover. Modules
// share one lane, because compiling takes much memory.
func laneOf(job *backend.Job) lane {
	return lane{runtime: job.Spec.Runtime, isUrgent: job.StartsSoon && job.Spec.Runtime == workload.RuntimeOCI}
}

type request struct {
	job     *backend.Job
	awaited bool // the current connection expects an answer
	cancel  context.CancelFunc
}

func (r *request) String() string { return fmt.Sprintf("prepare %s %.100q", r.job.ID, r.job.Key) }

type answer struct {
	id  backend.InstanceID
	err error
}

// pin protects a prefetched image from pruning.
type pin struct {
	digests [2][32]byte // the host has one of them; see workload.Spec.ImageInRegistry
	until   time.Time
}

func (p pin) has(digest [32]byte) bool { return slices.Contains(p.digests[:], digest) }

// New returns an empty queue.
func New(host Host, log *audit.Log) *Queue {
	return &Queue{
		host: host, audit: log, requests: map[backend.InstanceID]*request{}, queued: map[lane][]*request{},
		running: map[*request]bool{}, following: map[backend.InstanceID]bool{},
		pins: map[backend.InstanceID]pin{},
	}
}

// Add queues a job that the policy allows.
func (q *Queue) Add(from audit.Source, job *backend.Job) {
	now, class := time.Now(), laneOf(job)
	if r := q.requests[job.ID]; r != nil && class.isUrgent && !laneOf(r.job).isUrgent {
		q.remove(job.ID) // the new request shares any download in progress
	}

	maps.DeleteFunc(q.pins, func(_ backend.InstanceID, p pin) bool { return now.After(p.until) })
	if _, known := q.pins[job.ID]; known || len(q.pins) < pinsMax {
		q.pins[job.ID] = pin{[2][32]byte{job.Spec.ImageDigest, job.Spec.ImageInRegistry()}, now.Add(pinLifetime)}
	}
	if r := q.requests[job.ID]; r != nil {
		r.awaited = true
		return
	}

	r := &request{job: job, awaited: true}
	if len(q.queued[class]) >= queuedMax {
		err := fmt.Errorf("%d prefetches are already queued on this host", queuedMax)
		q.audit.Denied(from, r.String(), err.Error())
		q.answer(job.ID, err)
		return
	}

	q.audit.Record(from, r.String(), "allowed: "+job.Permit.String())
	q.requests[job.ID] = r
	q.queued[class] = append(q.queued[class], r)
	q.advance(class)
}

// advance starts the next request. It may have waited for hours, so the policy is checked again.
func (q *Queue) advance(class lane) {
	for q.hasRoom(class) && len(q.queued[class]) > 0 {
		r := q.queued[class][0]
		q.queued[class] = slices.Delete(q.queued[class], 0, 1)
		if err := q.host.Check(r.job.Spec); err != nil {
			delete(q.requests, r.job.ID)
			q.audit.Denied(audit.Source{}, r.String(), err.Error())
			q.answer(r.job.ID, err)
			continue
		}

		ctx, cancel := context.WithCancel(context.Background())
		q.running[r], r.cancel = true, cancel
		here := q.host.Instances()

		q.work.Go(func() {
			defer cancel()

			if class.runtime == workload.RuntimeOCI {
				turn := time.AfterFunc(turnLength, func() { q.host.Post(func() { q.endTurn(r) }) })
				defer turn.Stop()
			}

			for end := time.Now().Add(yieldTimeout); q.host.Busy() && ctx.Err() == nil && time.Now().Before(end); {
				time.Sleep(yieldInterval)
			}

			q.audit.Flush()
			err := ctx.Err()
			if err == nil {
				err = r.job.Backend.Prefetch(ctx, r.job, here)
			}

			q.host.Post(func() { q.finished(r, err) })
		})
	}
}

// hasRoom reports whether a lane may start another request.
func (q *Queue) hasRoom(class lane) bool {
	count := 0
	for r, hasTurn := range q.running {
		if laneOf(r.job) != class {
			continue
		}
		if hasTurn {
			return false
		}
		count++
	}
	return count < runningMax
}

func (q *Queue) endTurn(r *request) {
	if q.running[r] {
		q.running[r] = false
		q.advance(laneOf(r.job))
	}
}

func (q *Queue) finished(r *request, err error) {
	delete(q.running, r)
	if q.requests[r.job.ID] == r {
		delete(q.requests, r.job.ID)
		outcome := "done"
		if err != nil {
			outcome = "failed: " + err.Error()
			slog.Warn("cannot prefetch", "instance", r.job.ID, "workload", r.job.Key, "error", err)
		}

		q.audit.Record(audit.Source{}, r.String(), outcome)
		if r.awaited {
			q.answer(r.job.ID, err)
		}
	}

	q.advance(laneOf(r.job))
}

// remove forgets a request without cancelling its work, and reports whether an answer was expected.
func (q *Queue) remove(id backend.InstanceID) bool {
	q.Unpin(id)
	r := q.requests[id]
	if r == nil {
		return false
	}

	delete(q.requests, id)
	class := laneOf(r.job)
	q.queued[class] = slices.DeleteFunc(q.queued[class], func(o *request) bool { return o == r })
	return r.awaited
}

// Follow answers a request for an existing instance once its launch has finished.
func (q *Queue) Follow(id backend.InstanceID) { q.following[id] = true }

// Started hands a request over to the launch of its instance, which shares any download in progress.
func (q *Queue) Started(id backend.InstanceID) {
	if q.remove(id) {
		q.Follow(id)
	}
}

// Withdraw drops a request and cancels its work.
func (q *Queue) Withdraw(id backend.InstanceID) {
	q.remove(id)
	q.Cancel(id)
}

// Cancel stops the work for id, unless another instance of the workload is launching and benefits from it.
func (q *Queue) Cancel(id backend.InstanceID) {
	benefits := func(other backend.InstanceID) bool {
		return other != id && other.KeyHash == id.KeyHash && q.host.LaunchResult(other) == ErrLaunching
	}
	for r := range q.running {
		if r.job.ID == id && !slices.ContainsFunc(q.host.Instances(), benefits) {
			r.cancel()
		}
	}
}

// Poll answers for followed instances whose launch has finished.
func (q *Queue) Poll() {
	for id := range q.following {
		if err := q.host.LaunchResult(id); err != ErrLaunching {
			delete(q.following, id)
			if err != ErrDenied { // the instance's state reports a denial
				q.answer(id, err)
			}
		}
	}
}

func (q *Queue) answer(id backend.InstanceID, err error) {
	q.answers = slices.DeleteFunc(q.answers, func(a answer) bool { return a.id == id })
	if q.connected && len(q.answers) < answersMax {
		q.answers = append(q.answers, answer{id, err})
	}
}

// Flush passes pending answers to send until it returns false, and reports whether all were sent.
func (q *Queue) Flush(send func(backend.InstanceID, error) bool) bool {
	for len(q.answers) > 0 && send(q.answers[0].id, q.answers[0].err) {
		q.answers = q.answers[1:]
	}
	return len(q.answers) == 0
}

// Connected records that meshd has connected.
func (q *Queue) Connected() { q.connected = true }

// Disconnected drops the requests and answers of the closed connection.
func (q *Queue) Disconnected() {
	q.connected, q.answers = false, nil
	clear(q.queued)
	clear(q.following)
	for id, r := range q.requests {
		r.awaited = false
		if r.cancel == nil {
			delete(q.requests, id)
		}
	}

	end := time.Now().Add(pinGrace)
	for id, p := range q.pins {
		if p.until.After(end) {
			q.pins[id] = pin{p.digests, end}
		}
	}
}

// Pinned reports whether an image or module was prefetched and is still desired.
func (q *Queue) Pinned(digest [32]byte) bool {
	for _, p := range q.pins {
		if p.has(digest) && time.Now().Before(p.until) {
			return true
		}
	}
	return false
}

// Desired returns the instances that meshd has asked for, and that have not started.
func (q *Queue) Desired() []backend.InstanceID { return slices.Collect(maps.Keys(q.pins)) }

// Unpin allows the image of an instance to be pruned.
func (q *Queue) Unpin(id backend.InstanceID) { delete(q.pins, id) }

// Removed notifies meshd that an operator has deleted a prefetched image.
func (q *Queue) Removed(digest [32]byte) {
	for id, p := range q.pins {
		if p.has(digest) {
			q.Unpin(id)
			if q.requests[id] == nil {
				q.answer(id, errors.New("the image was removed here by an operator"))
			}
		}
	}
}

// Close cancels all work.
func (q *Queue) Close() {
	for r := range q.running {
		r.cancel()
	}
}

// Wait blocks until cancelled work has stopped. It must not be called on the loop, which that work may be using.
func (q *Queue) Wait() { q.work.Wait() }

// Len returns the number of requests whose answer has not been sent.
func (q *Queue) Len() int { return len(q.requests) + len(q.following) + len(q.answers) }
