package reconcile

import (
	"fmt"
	"slices"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/workloads/placement"
)

// Images and modules are prefetched in two cases: on a failover candidate, so that failover needs no pull, and before a
// stop-first update, so that a serving instance is not stopped for an unavailable image.
const (
	// FailoverPrefetchDelay is how long a failover candidate waits for the replicas to become ready before prefetching
	// anyway. It gives their pulls priority.
	FailoverPrefetchDelay = 10 * time.Second
	// PreparesMax limits outstanding prefetch requests.
	PreparesMax = 16
	// failoverPrefetchesMax limits those for failover, so that updates do not queue behind many of them.
	failoverPrefetchesMax = 4
	// Exponential backoff after a failed prefetch.
	prepareBackoff    = 30 * time.Second
	prepareBackoffMax = 30 * time.Minute
	// lostFailures is the failure count assigned when a prefetched image is removed. It yields the maximum backoff.
	lostFailures = 8
	// PrepareAgain is how often a failover candidate repeats its prefetch, in case the image was evicted.
	PrepareAgain = 6 * time.Hour
	// PrepareTimeout is how long to wait for a prefetch result before treating the request as failed.
	PrepareTimeout = time.Hour
	// PreparationsMax limits the instances that a cell keeps prefetched.
	PreparationsMax = 1024
)

// preparation is the prefetch state of an instance.
type preparation struct {
	Preparation
	round    uint64
	since    clock.Instant // when the prefetch was first needed
	asked    clock.Instant // time of the outstanding request, or 0
	done     clock.Instant // time of success, or 0
	again    clock.Instant // earliest retry
	failures int           // consecutive failures
	tried    bool          // requested on this connection, so runnerd may be pinning the image
	// interrupted counts consecutive connections that closed before the response.
	interrupted int
}

// Preparation describes a prefetch for status.
type Preparation struct {
	ForUpdate bool   // for an update rather than failover
	Asked     bool   // the helper was asked and has not answered
	Done      bool   // the prefetch succeeded
	Failure   string // last error, or ""
}

// Preparation returns the prefetch state of an instance, or false if it has none.
func (r *Reconciler) Preparation(id InstanceID) (Preparation, bool) {
	p := r.preparations[id]
	if p == nil || p.round != r.round {
		return Preparation{}, false
	}
	known := p.Preparation
	known.Asked, known.Done = p.asked != 0, p.done != 0
	return known, true
}

// Preparations returns the number of pending and completed prefetches.
func (r *Reconciler) Preparations() int { return len(r.preparations) }

// Greeted invalidates all prefetch results after a hello from runnerd, whose policy may have changed. anew marks a new
// connection. A request interrupted twice in a row backs off, since it may be crashing runnerd.
func (r *Reconciler) Greeted(now clock.Instant, anew bool) {
	for _, p := range r.preparations {
		again := clock.Instant(0)
		switch {
		case !anew:
			if p.interrupted > 1 {
				again = p.again
			}
		case p.asked == 0:
			p.interrupted = 0
		default:
			if p.interrupted++; p.interrupted > 1 {
				again = now.Add(backoff(p.interrupted - 1))
			}
		}
		p.asked, p.done, p.again, p.failures, p.Failure, p.tried = 0, 0, again, 0, "", p.tried && !anew
	}
}

// Prepared records a prefetch result; failure is empty on success. It reports whether the result was expected. A
// failure after a success means that the image was removed.
func (r *Reconciler) Prepared(now clock.Instant, id InstanceID, failure string) bool {
	p := r.preparations[id]
	if p == nil || p.asked == 0 && (p.done == 0 || failure == "") {
		return false
	}
	if p.asked == 0 && !p.ForUpdate { // removed deliberately, so do not refetch at once
		p.failures = lostFailures
	}
	p.asked, p.interrupted, p.Failure = 0, 0, failure
	if failure == "" {
		p.done, p.failures, p.again = now, 0, 0
		return true
	}
	p.fail(now, failure)
	return true
}

func (p *preparation) fail(now clock.Instant, why string) {
	p.failures++
	p.asked, p.done, p.Failure = 0, 0, why
	p.again = now.Add(backoff(p.failures))
}

func backoff(failures int) time.Duration {
	return min(prepareBackoff<<min(failures-1, 16), prepareBackoffMax)
}

// preparation returns an instance's prefetch state and keeps it for the next Run. It returns nil if the table is full.
func (r *run) preparation(id InstanceID, forUpdate bool) *preparation {
	p := r.preparations[id]
	if p == nil {
		if !forUpdate && len(r.preparations) >= PreparationsMax {
			return nil
		}
		p = &preparation{since: r.now}
		r.preparations[id] = p
	}
	p.round, p.ForUpdate = r.round, forUpdate
	return p
}

// prefetchForFailover prefetches a workload if this cell is its failover candidate.
func (r *run) prefetchForFailover(w *placement.Workload, replicas []placement.Replica, instances []*Actual) {
	if len(replicas) == 0 {
		return
	}
	slot, next := r.Plan.IsFailoverCandidate(w.KeyHash, r.Self)
	id := InstanceID{w.KeyHash, slot, w.Digest}
	if !next {
		return
	}
	if r.frozen(w.KeyHash) {
		r.keepAsItIs(id)
		return
	}
	for _, instance := range instances {
		if instance.ID.Digest == w.Digest {
			return // the instance already exists here or was denied
		}
	}
	if !r.Authoritative || r.HoldStarts || r.halted(w.KeyHash) || !r.startable(w) {
		r.keepAsItIs(id)
		return
	}
	p := r.preparation(id, false)
	if p == nil || !r.isDue(p) {
		return
	}
	if p.done != 0 {
		if again := p.done.Add(PrepareAgain); !again.Reached(r.now) {
			r.wake(again)
			return
		}
	} else if delayed := p.since.Add(FailoverPrefetchDelay); !delayed.Reached(r.now) && !r.replaced(w, replicas) {
		r.wake(delayed)
		return
	}
	r.failoverPrefetches = append(r.failoverPrefetches, prepareAction(w, id))
}

func (r *run) keepAsItIs(id InstanceID) {
	if p := r.preparations[id]; p != nil {
		p.round = r.round
	}
}

// prepared reports whether an update's prefetch is done, and requests it if not.
func (r *run) prepared(w *placement.Workload, slot uint16) bool {
	id := InstanceID{w.KeyHash, slot, w.Digest}
	p := r.preparation(id, true)
	if p.done != 0 {
		return true
	}
	if r.isDue(p) {
		r.updates = append(r.updates, prepareAction(w, id))
	}
	return false
}

// keepPreparing retries the prefetch that failed a rollout, to detect recovery.
func (r *run) keepPreparing(w *placement.Workload, slot uint16) {
	p := r.preparations[InstanceID{w.KeyHash, slot, w.Digest}]
	if p != nil && p.ForUpdate || r.Unprepared != nil && r.Unprepared(w.KeyHash) {
		r.prepared(w, slot)
	}
}

// isDue reports whether no request is outstanding and the backoff has elapsed.
func (r *run) isDue(p *preparation) bool {
	if p.asked != 0 {
		end := p.asked.Add(PrepareTimeout)
		if !end.Reached(r.now) {
			r.wake(end)
			return false
		}
		p.fail(r.now, fmt.Sprintf("runnerd has not answered for %v", PrepareTimeout))
	}
	if !p.again.Reached(r.now) {
		r.wake(p.again)
		return false
	}
	return true
}

func prepareAction(w *placement.Workload, id InstanceID) Action {
	return Action{Kind: Prepare, ID: id, Key: w.Key, Spec: w.Encoded}
}

// askPreparations sends prefetch requests up to the limit, updates first.
func (r *run) askPreparations() {
	if len(r.updates)+len(r.failoverPrefetches) == 0 {
		return
	}
	outstanding, failoverPrefetches := 0, 0
	for _, p := range r.preparations {
		if p.asked != 0 {
			outstanding++
			if !p.ForUpdate {
				failoverPrefetches++
			}
		}
	}
	ask := func(action Action) {
		p := r.preparations[action.ID]
		p.asked, p.tried = r.now, true
		r.wake(r.now.Add(PrepareTimeout))
		r.actions = append(r.actions, action)
		outstanding++
	}
	for _, action := range r.updates {
		if outstanding < PreparesMax {
			ask(action)
		}
	}
	for _, action := range r.failoverPrefetches {
		if outstanding < PreparesMax && failoverPrefetches < failoverPrefetchesMax {
			failoverPrefetches++
			ask(action)
		}
	}
}

// endPreparing drops the prefetches that this Run did not renew. Unless the instance now exists, it withdraws them so
// that runnerd stops fetching and unpins the image.
func (r *run) endPreparing() {
	first := len(r.actions)
	for id, p := range r.preparations {
		if p.round == r.round {
			continue
		}
		delete(r.preparations, id)
		_, here := slices.BinarySearchFunc(r.actual, id, func(i *Actual, id InstanceID) int { return compareID(i.ID, id) })
		_, started := r.asked[actionID{Start, id}]
		if p.tried && !here && !started {
			r.actions = append(r.actions, Action{Kind: Withdraw, ID: id})
		}
		if p.asked != 0 {
			r.wake(r.now) // another prefetch may be waiting for the freed slot
		}
	}
	slices.SortFunc(r.actions[first:], func(a, b Action) int { return compareID(a.ID, b.ID) })
}

// refused treats a denial as the response to a prefetch.
func (r *Reconciler) refused(instance *Actual) {
	if p := r.preparations[instance.ID]; p != nil {
		p.asked = 0
	}
}
