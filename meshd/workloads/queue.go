package workloads

import (
	"cmp"
	"container/heap"
	"math"
	"time"

	"colloid.net/meshd/clock"
)

const (
	// batchDelay lets changes that arrive together be decided together.
	batchDelay = 5 * time.Millisecond
	// workPerTick bounds one tick to a few milliseconds, in units of decide.Plan.Work.
	workPerTick = 20_000
	// workPerWorkload is the fixed cost of deciding about a workload, in the same units.
	workPerWorkload = 100
	// background is below every workload's priority.
	background = math.MinInt8 - 1
)

// queue holds the workloads about which the cell has to decide again.
type queue struct {
	*localCell
	views     *views
	cells     *cells
	reconcile func(*workloadView) (work int, stable bool)

	changed changedHeap
	timers  timerHeap
	round   uint64        // counts calls of work
	due     clock.Instant // when work is next needed
}

// place is a workload's position in the queue. The order does not depend on the order of enqueueing within a round, so
// callers may iterate over maps.
type place struct {
	index    int // in the heap, plus one; 0 if not queued
	priority int
	round    uint64
}

func (v *workloadView) isQueued() bool { return v.place.index != 0 }

type changedHeap []*workloadView

func (h changedHeap) Len() int { return len(h) }

func (h changedHeap) Less(i, j int) bool {
	a, b := h[i], h[j]
	return cmp.Or(cmp.Compare(b.place.priority, a.place.priority), cmp.Compare(a.place.round, b.place.round),
		cmp.Compare(a.hash, b.hash)) < 0
}

func (h changedHeap) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].place.index, h[j].place.index = i+1, j+1
}

func (h *changedHeap) Push(x any) {
	view := x.(*workloadView)
	*h = append(*h, view)
	view.place.index = len(*h)
}

func (h *changedHeap) Pop() any {
	last := len(*h) - 1
	view := (*h)[last]
	(*h)[last], view.place.index = nil, 0
	*h = (*h)[:last]
	return view
}

// timer is void once an earlier one has been armed for the workload.
type timer struct {
	due  clock.Instant
	view *workloadView
}

type timerHeap []timer

func (h timerHeap) Len() int           { return len(h) }
func (h timerHeap) Less(i, j int) bool { return h[i].due < h[j].due }
func (h timerHeap) Swap(i, j int)      { h[i], h[j] = h[j], h[i] }
func (h *timerHeap) Push(x any)        { *h = append(*h, x.(timer)) }

func (h *timerHeap) Pop() any {
	last := len(*h) - 1
	t := (*h)[last]
	(*h)[last] = timer{}
	*h = (*h)[:last]
	return t
}

func (q *queue) reset() {
	q.changed, q.timers = nil, nil
	q.round = 0
	q.due = clock.Never
}

func (q *queue) nextTimer() clock.Instant {
	if len(q.timers) == 0 {
		return clock.Never
	}
	return q.timers[0].due
}

// enqueue schedules a decision about a workload. Higher priorities go first, and so get freed room first.
func (q *queue) enqueue(view *workloadView) {
	priority := 0
	if view.spec != nil {
		priority = int(view.spec.Priority)
	}
	q.enqueueAt(view, priority)
}

// enqueueAt is like enqueue with a given priority. It never lowers that of a workload that is queued already.
func (q *queue) enqueueAt(view *workloadView, priority int) {
	switch {
	case !view.isQueued():
		view.place = place{priority: priority, round: q.round}
		heap.Push(&q.changed, view)
	case view.place.priority < priority:
		view.place.priority = priority
		heap.Fix(&q.changed, view.place.index-1)
	}

	q.wakeSoon()
}

func (q *queue) enqueueAll(views viewSet) {
	for view := range views {
		q.enqueue(view)
	}
}

// enqueueLocal schedules the workloads with records on this cell.
func (q *queue) enqueueLocal() {
	for view := range q.cells.get(q.self).workloads {
		q.enqueue(view)
	}
}

// enqueueNeighbours schedules the workloads whose placement depends on that of a workload.
func (q *queue) enqueueNeighbours(view *workloadView) {
	for _, other := range q.views.rivals(view) {
		q.enqueue(other)
	}
	for _, other := range q.views.groups[view.group] {
		if other != view {
			q.enqueue(other)
		}
	}
	q.enqueueProject(view)
}

// enqueueProject schedules the other workloads of a workload's project, which may follow it.
func (q *queue) enqueueProject(view *workloadView) {
	for _, other := range q.views.members(view) {
		if other != view {
			q.enqueue(other)
		}
	}
}

func (q *queue) wakeSoon() { q.due = min(q.due, q.host.Now().Add(batchDelay)) }

// elapsed reports whether d has passed since start. If not, it schedules a decision about the workload for that time.
func (lc *localCell) elapsed(view *workloadView, start clock.Instant, d time.Duration) bool {
	end := start.Add(d)
	if end.Reached(lc.host.Now()) {
		return true
	}
	lc.wakeAt(view, end)
	return false
}

func (lc *localCell) wakeAt(view *workloadView, at clock.Instant) { view.due = min(view.due, at) }

// expireTimers queues the workloads whose timers have fired, for this very tick. It skips void timers.
func (q *queue) expireTimers() {
	for now := q.host.Now(); q.nextTimer().Reached(now); {
		if t := heap.Pop(&q.timers).(timer); t.view.armed == t.due {
			t.view.armed = clock.Never
			q.enqueue(t.view)
			q.due = now
		}
	}
}

// work decides about the queued workloads, as far as one tick allows.
func (q *queue) work() {
	q.cells.refreshCells()
	q.round++
	for left := workPerTick; left > 0 && len(q.changed) > 0; {
		left -= workPerWorkload + q.process(q.changed[0])
		if q.cells.freed { // a waiting workload of higher priority comes before the rest of the queue
			left -= len(q.views.seeking)
			q.cells.refreshCells()
		}
	}

	// Leftover work continues with the next tick. A changed allocation needs one more round, for refreshCells to see it.
	q.due = clock.Never
	if len(q.changed) > 0 {
		q.due = q.host.Now()
	} else if q.cells.freed || q.cells.filled {
		q.wakeSoon()
	}
}

// refresh brings the plan of one workload up to date, for a query.
func (q *queue) refresh(view *workloadView) {
	q.cells.refreshCells()
	if view.isQueued() {
		q.process(view)
	}
}

// process decides about a workload, acts, and sets its timer. It returns the work done.
func (q *queue) process(view *workloadView) (work int) {
	view.due = clock.Never // wakeAt lowers it to the time at which the decision wants to be repeated
	work, stable := q.reconcile(view)

	// The workload leaves the queue only now, because its own steps may have queued it again.
	if view.isQueued() {
		heap.Remove(&q.changed, view.place.index-1)
	}
	if !stable {
		q.wakeAt(view, q.host.Now().Add(batchDelay))
	}

	// A timer that fires early does no harm, so the one that is armed is replaced only by an earlier one.
	if view.due < view.armed {
		view.armed = view.due
		heap.Push(&q.timers, timer{view.due, view})
	}

	return work
}
