package reconcile

import (
	"cmp"
	"slices"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/workloads/placement"
)

// Reconciliation timing.
const (
	// SettleQuiet is how long an edited workload must stay unchanged before its instances are replaced or stopped.
	SettleQuiet = time.Second
	// SettleMax bounds the wait under continuous edits.
	SettleMax = 5 * time.Second
	// RepeatInterval is the time between two requests for the same action.
	RepeatInterval = 2 * time.Second
	// GraceDefault is the default stop grace period.
	GraceDefault = 10 * time.Second
)

// Reconciler holds one cell's reconciliation state. Its maps have at most one entry per instance and desired slot of
// the last Run.
type Reconciler struct {
	self wire.CellID

	edits map[uint64]settling // by key hash
	gates map[slotID]mark     // when the rollout order first allowed each slot to update
	asked map[actionID]mark   // when each action was last sent

	preparations map[InstanceID]*preparation

	draining        map[InstanceID]mark // when each instance started draining
	drainingChanged []InstanceID        // instances whose draining state changed in the last Run

	round  uint64        // counts calls of Run; marks not renewed in a Run are dropped
	due    clock.Instant // next time-based decision
	actual []*Actual     // sorted by ID, without Gone
	going  []*Actual     // instances that are stopping or waiting to stop
	stops  []Action
	starts []startRequest
	ready  []startRequest // starts that fit the free capacity
	// Pending prefetches, for updates and for failover.
	updates, failoverPrefetches []Action
	again                       []Action // starts of instances that exist and lack their environment
	yields                      []yield
	actions                     []Action // the result of the last Run

	startingCPU, startingMemory, startingCount uint64 // total requests of the starts in ready
}

// mark is a timestamp that is dropped unless every Run renews it.
type mark struct {
	since clock.Instant
	round uint64
}

type slotID struct {
	keyHash uint64
	slot    uint16
}

type actionID struct {
	kind Kind
	id   InstanceID
}

type startRequest struct {
	workload *placement.Workload
	slot     uint16
}

// New returns an empty Reconciler for a cell.
func New(self wire.CellID) *Reconciler {
	return &Reconciler{
		self: self, due: clock.Never,
		edits: make(map[uint64]settling), gates: make(map[slotID]mark), asked: make(map[actionID]mark),
		draining: make(map[InstanceID]mark), preparations: make(map[InstanceID]*preparation),
	}
}

// settling tracks the delay after a workload edit, during which no instance is stopped.
type settling struct{ first, due clock.Instant }

// Edited reports that a workload was changed or deleted. Its instances are left alone for SettleQuiet, or until
// SettleMax after the first of a series of edits. Missing replicas still start.
func (r *Reconciler) Edited(now clock.Instant, keyHash uint64) {
	r.expireEdits(now)
	first := cmp.Or(r.edits[keyHash].first, now)
	r.edits[keyHash] = settling{first, min(now.Add(SettleQuiet), first.Add(SettleMax))}
}

func (r *Reconciler) expireEdits(now clock.Instant) {
	for keyHash, edit := range r.edits {
		if edit.due.Reached(now) {
			delete(r.edits, keyHash)
		} else {
			r.wake(edit.due)
		}
	}
}

func (r *Reconciler) settling(keyHash uint64) bool { return r.edits[keyHash].due != 0 }

// Deadline returns when Run must be called again if nothing else happens.
func (r *Reconciler) Deadline() clock.Instant {
	return r.due
}

// Unsent marks an action as not delivered, so that the next Run repeats it.
func (r *Reconciler) Unsent(action Action) {
	if p := r.preparations[action.ID]; p != nil && action.Kind == Prepare {
		p.asked = 0
		return
	}
	if action.Kind == Withdraw {
		r.preparations[action.ID] = &preparation{tried: true}
		return
	}
	delete(r.asked, actionID{action.Kind, action.ID})
}

// Run returns the actions for runnerd: stops first, then starts by descending priority. The slice is valid until the
// next Run.
func (r *Reconciler) Run(now clock.Instant, in *Input) []Action {
	r.due = clock.Never
	r.expireEdits(now)
	if in.Plan == nil {
		return nil
	}
	if in.Self != r.self {
		panic("reconcile: input of cell " + in.Self.String() + " given to cell " + r.self.String())
	}
	r.round++
	r.begin(in)
	run := run{Reconciler: r, Input: in, now: now}
	run.walk()
	run.emit()
	run.endPreparing()
	r.end()
	return r.actions
}

// begin sorts the actual instances by identity.
func (r *Reconciler) begin(in *Input) {
	r.actual, r.going = r.actual[:0], r.going[:0]
	r.stops, r.starts, r.actions = r.stops[:0], r.starts[:0], r.actions[:0]
	r.updates, r.failoverPrefetches = r.updates[:0], r.failoverPrefetches[:0]
	r.ready, r.again, r.yields, r.drainingChanged = r.ready[:0], r.again[:0], r.yields[:0], r.drainingChanged[:0]
	r.startingCPU, r.startingMemory, r.startingCount = 0, 0, 0
	for i := range in.Actual {
		if in.Actual[i].State != Gone {
			r.actual = append(r.actual, &in.Actual[i])
		}
		if in.Actual[i].State == Denied {
			r.refused(&in.Actual[i])
		}
	}
	slices.SortFunc(r.actual, func(a, b *Actual) int { return compareID(a.ID, b.ID) })
}

// end drops every mark that this Run did not renew, and the references to the input.
func (r *Reconciler) end() {
	sweep(r.gates, r.round)
	sweep(r.asked, r.round)
	r.endDraining()
	clear(r.actual)
	clear(r.going)
	clear(r.starts)
	clear(r.ready)
	clear(r.yields)
}

func sweep[K comparable](marks map[K]mark, round uint64) {
	for key, m := range marks {
		if m.round != round {
			delete(marks, key)
		}
	}
}

// renew keeps the mark for key and returns its timestamp, which is now for a new mark.
func renew[K comparable](marks map[K]mark, key K, now clock.Instant, round uint64) clock.Instant {
	m, ok := marks[key]
	if !ok {
		m.since = now
	}
	m.round = round
	marks[key] = m
	return m.since
}

func compareID(a, b InstanceID) int {
	return cmp.Or(cmp.Compare(a.KeyHash, b.KeyHash), cmp.Compare(a.Slot, b.Slot),
		cmp.Compare(a.Digest, b.Digest))
}

// wake schedules a Run no later than the given time.
func (r *Reconciler) wake(at clock.Instant) { r.due = clock.Earliest(r.due, at) }
