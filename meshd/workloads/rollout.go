package workloads

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/reconcile"
	"colloid.net/workload"
)

// Thresholds for rollout success and failure.
const (
	// goodAfter is how long all replicas must have been ready, on top of min_ready.
	goodAfter = 10 * time.Second
	// deadlineDefault is how long an instance of an unproven spec may take to become ready.
	deadlineDefault = 2 * time.Minute
	// crashesMax is the restart limit for an instance of an unproven spec.
	crashesMax = 3
)

// rolloutState holds the local rollout timers, at most one per instance and workload.
type rolloutState struct {
	o        *Orchestrator
	attempts map[reconcile.InstanceID]*attempt
	proofs   map[uint64]*proof // by key hash
	due      clock.Instant
}

// attempt is an instance of a specification that is not known to be good.
type attempt struct {
	dots       uint64
	restarts   uint32 // restart count when first seen
	since      clock.Instant
	lastReady  uint32 // restarts when it was last seen ready
	readySince clock.Instant
	seen       bool
}

// proof tracks how long all replicas of a spec have been ready.
type proof struct {
	dots     uint64
	restarts int
	since    clock.Instant
	seen     bool
}

func (r *rolloutState) init(o *Orchestrator) {
	*r = rolloutState{o: o, attempts: make(map[reconcile.InstanceID]*attempt), proofs: make(map[uint64]*proof),
		due: clock.Never}
}

// workloadKinds lists the workload key prefixes.
var workloadKinds = [...]string{schema.PrefixSpread, schema.PrefixStateful, schema.PrefixWasm, schema.PrefixJob}

// applyRollout selects a workload's effective spec: the desired one or, if its rollout failed, the last good one. It
// depends only on the store, so all cells agree (EXEC-2).
func (r *rolloutState) applyRollout(view *workloadView) {
	view.spec, view.raw, view.digest = view.wanted, view.wantedRaw, view.wantedDigest
	view.rolloutFailure, view.held = nil, false
	rollout := r.o.views.rollouts[schema.WorkloadName(view.key)]
	if rollout != nil && !view.frozen && view.wanted != nil {
		for i := range rollout.rolloutFailures {
			if v := &rollout.rolloutFailures[i]; v.Dots == view.dots && v.Digest == view.wantedDigest {
				view.rolloutFailure = v
				break
			}
		}
		if view.rolloutFailure != nil && view.wanted.Update.AutoRollback {
			r.hold(view, view.rollbackSpec(rollout))
		}
	}
	view.applyRun(r.o.views.rollout(view))
}

func (r *rolloutState) hold(view *workloadView, good []byte) {
	spec := goodSpec(view.key, good)
	if spec == nil || spec.InstanceDigest() == view.wantedDigest {
		return
	}
	view.spec, view.raw, view.digest, view.held = spec, good, spec.InstanceDigest(), true
}

// rollbackSpec returns the last good spec. Any member can write that record, so with signatures only the revision that
// the operator named will do.
func (v *workloadView) rollbackSpec(rollout *rolloutView) []byte {
	if len(rollout.good) == 0 || v.signed.Permits(v.key, rollout.good) {
		return rollout.good
	}
	for _, r := range rollout.revisions {
		if r.digest != v.wantedDigest && v.signed.Permits(v.key, r.raw) {
			return r.raw
		}
	}
	return nil
}

// goodSpec decodes the last good specification of a key, nil if there is none.
func goodSpec(key string, good []byte) *workload.Spec {
	if len(good) == 0 {
		return nil
	}
	spec, err := workload.Decode(good)
	if err != nil || workload.CheckKey(key, spec) != nil {
		return nil // belongs to another workload kind with the same name
	}
	return spec
}

// isHalted reports whether a failed rollout forbids replacing the workload's serving instances.
func (r *rolloutState) isHalted(keyHash uint64) bool {
	view := r.o.views.byHash[keyHash]
	return view != nil && (view.rolloutFailure != nil && !view.held || r.unfit(view))
}

// unfit reports whether a revision has fewer replicas placed than its good predecessor had, because it fits nowhere or
// host policy denies it. Once the revision runs, only a stateful slot that a denial has left without a cell counts.
func (r *rolloutState) unfit(view *workloadView) bool {
	if view.input == nil || view.frozen || view.fallback || !r.onTrial(view) {
		return false
	}
	had := min(view.desired(), int(r.o.views.rollout(view).revisions[schema.RolloutGood].spec.Replicas))
	placed, denied := len(r.o.plan.Of(view.hash)), len(view.input.Denied) > 0
	for slot := uint16(0); denied && view.spec.Stateful && int(slot) < had; slot++ {
		if cellOf(r.o.plan, view.hash, slot) == 0 && !slices.ContainsFunc(view.occupants, func(c occupant) bool {
			return c.Slot == slot && c.ready()
		}) {
			return true
		}
	}
	return placed < had && (placed == 0 || denied) && !slices.ContainsFunc(view.occupants, func(c occupant) bool { return c.current })
}

// watchRollouts publishes rollout failures and successes. It runs after every reconciliation.
func (r *rolloutState) watchRollouts() {
	r.due = clock.Never
	if self := r.o.host.Self(); self.Booting || self.Leaving {
		return
	}
	for _, a := range r.attempts {
		a.seen = false
	}
	for _, p := range r.proofs {
		p.seen = false
	}
	for _, actual := range r.o.actualSorted() {
		if view := r.o.views.byHash[actual.ID.KeyHash]; view != nil && actual.ID.Digest == view.digest && !view.frozen {
			r.judge(view, &actual)
		}
	}
	for _, key := range r.o.workloadKeys() {
		if view := r.o.views.workloads[key]; !view.frozen && !view.fallback && view.spec != nil && !view.held && !view.spec.Job {
			r.judgePlacement(view)
			r.judgePreparation(view)
			r.prove(view)
		}
	}
	for id, a := range r.attempts {
		if !a.seen {
			delete(r.attempts, id)
		}
	}
	for hash, p := range r.proofs {
		if !p.seen {
			delete(r.proofs, hash)
		}
	}
}

// judge checks a local instance of the desired spec for rollout failure. A first revision is exempt because there is
// nothing to roll back to.
func (r *rolloutState) judge(view *workloadView, actual *reconcile.Actual) {
	if actual.State == reconcile.Denied || actual.State == reconcile.Stopping || !r.onTrial(view) {
		return
	}
	a := r.attempts[actual.ID]
	if a == nil || a.dots != view.dots {
		a = &attempt{dots: view.dots, restarts: actual.Restarts, since: r.o.host.Now()}
		r.attempts[actual.ID] = a
	}
	a.seen = true
	limit := rolloutDeadline(view.spec) + startPeriod(view.spec)
	if actual.State != reconcile.Ready || actual.Restarts != a.lastReady {
		a.readySince = 0
	}
	if actual.State == reconcile.Ready && a.readySince == 0 {
		a.readySince, a.lastReady = r.o.host.Now(), actual.Restarts
	}
	reason := ""
	switch end := a.since.Add(limit); {
	case actual.Restarts >= a.restarts+crashesMax:
		reason = fmt.Sprintf("restarted %d times", actual.Restarts-a.restarts)
	case actual.State == reconcile.Exited && actual.ExitCode != 0:
		reason = "ended"
	case actual.State == reconcile.Ready:
		r.withdraw(view, a)
		return
	case end.Reached(r.o.host.Now()):
		reason = fmt.Sprintf("not ready within %s of its start", limit)
	default:
		r.due = clock.Earliest(r.due, end)
		return
	}
	if view.rolloutFailure == nil {
		r.condemn(view, actual, reason)
	}
}

// onTrial reports whether the desired spec is unproven and has a good predecessor.
func (r *rolloutState) onTrial(view *workloadView) bool {
	good, ok := r.o.views.rollout(view).revisions[schema.RolloutGood]
	return ok && !view.held && good.digest != view.digest && workload.CheckKey(view.key, good.spec) == nil
}

func (r *rolloutState) condemn(view *workloadView, actual *reconcile.Actual, reason string) {
	if actual.Reason != "" {
		reason += ": " + actual.Reason
	} else if actual.ExitCode != 0 {
		reason += fmt.Sprintf(": exit code %d", actual.ExitCode)
	}
	r.o.host.Log(controller.LevelWarning, "update of "+view.key+" has failed here: "+reason)
	r.o.host.Publish(schema.RolloutKey(schema.WorkloadName(view.key), schema.RolloutFailed),
		schema.AppendRolloutFailure(nil, schema.RolloutFailure{Dots: view.dots, Digest: view.wantedDigest, Cell: r.o.self, Reason: reason}))
}

// withdraw retracts this cell's rollout failure once its instance is stable again.
func (r *rolloutState) withdraw(view *workloadView, a *attempt) {
	if view.rolloutFailure == nil || view.rolloutFailure.Cell != r.o.self || strings.HasPrefix(view.rolloutFailure.Reason, unplaceable) {
		return
	}
	if end := a.readySince.Add(goodAfter); !end.Reached(r.o.host.Now()) {
		r.due = clock.Earliest(r.due, end)
		return
	}
	a.restarts = a.lastReady
	r.o.host.Publish(schema.RolloutKey(schema.WorkloadName(view.key), schema.RolloutFailed), nil)
}

// prove records a spec as good once all replicas have been ready for long enough. The cell with rank 0 does this; if
// plans differ, two cells may write the same value.
func (r *rolloutState) prove(view *workloadView) {
	replicas := r.o.plan.Of(view.hash)
	if unplaced, _ := r.o.plan.Unplaced(view.hash); len(replicas) == 0 || unplaced > 0 ||
		replicas[0].Cell != r.o.self {
		return
	}
	name := schema.WorkloadName(view.key)
	rollout := r.o.views.rollouts[name]
	if rollout != nil && bytes.Equal(rollout.good, view.raw) {
		return
	}
	restarts := 0
	for i := range replicas {
		replica := &replicas[i]
		if replica.Idle || !r.o.isReady(view.hash, replica.Cell, replica.Slot, view.digest) {
			return
		}
		for _, instance := range r.o.endpointOf(view.hash, replica.Cell).Instances {
			if instance.Slot == replica.Slot && instance.Digest == view.digest {
				restarts += int(instance.Restarts)
			}
		}
	}
	p := r.proofs[view.hash]
	if p == nil || p.dots != view.dots || p.restarts != restarts {
		p = &proof{dots: view.dots, restarts: restarts, since: r.o.host.Now()}
		r.proofs[view.hash] = p
	}
	p.seen = true
	end := p.since.Add(goodAfter + time.Duration(view.spec.Update.MinReadySeconds)*time.Second)
	if !end.Reached(r.o.host.Now()) {
		r.due = clock.Earliest(r.due, end)
		return
	}
	r.o.host.Publish(schema.RolloutKey(name, schema.RolloutGood), view.raw)
	if rollout != nil && len(rollout.rolloutFailures) > 0 {
		r.o.host.Publish(schema.RolloutKey(name, schema.RolloutFailed), nil)
	}
}

// unplaceable begins the failure reason of a revision that fits on too few cells.
const unplaceable = "could not be placed"

// judgePlacement fails a rollout while a local instance of an older revision keeps serving because its successor
// fits nowhere. That instance's cell may be dead or drained, so the first live cell also judges an unfit revision.
func (r *rolloutState) judgePlacement(view *workloadView) {
	o := r.o
	unplaced, reason := o.plan.Unplaced(view.hash)
	stranded := unplaced > 0 && !o.member(o.self).Closed && slices.ContainsFunc(view.occupants, func(c occupant) bool {
		return c.cell == o.self && c.ready() && !c.current && !o.plan.Runs(view.hash, c.cell, c.Slot)
	})
	judge := len(o.scheduler.cells) > 0 && o.scheduler.cells[0].ID == o.self && !o.host.Self().Isolated
	if !stranded && !(judge && unplaced > 0 && r.unfit(view)) {
		if v := view.rolloutFailure; v != nil && unplaced == 0 && strings.HasPrefix(v.Reason, unplaceable) {
			o.host.Publish(schema.RolloutKey(schema.WorkloadName(view.key), schema.RolloutFailed), nil)
		}
		return
	}
	id := reconcile.InstanceID{KeyHash: view.hash}
	a := r.attempts[id]
	if a == nil || a.dots != view.dots {
		a = &attempt{dots: view.dots, since: o.host.Now()}
		r.attempts[id] = a
	}
	a.seen = true
	// Lost replicas are replaced only after the failure, so it is not delayed once no instance is left.
	end := a.since.Add(min(outageAfter, rolloutDeadline(view.spec)))
	if !end.Reached(o.host.Now()) && slices.ContainsFunc(view.occupants, o.scheduler.present) {
		r.due = min(r.due, end)
	} else if view.rolloutFailure == nil {
		r.condemn(view, &reconcile.Actual{Reason: reason}, unplaceable)
	}
}
