package workloads

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/decide"
	"colloid.net/meshd/workloads/reconcile"
)

// Thresholds for rollout success and failure.
const (
	// goodAfter is how long all replicas must have been ready, on top of min_ready.
	goodAfter = 10 * time.Second
	// deadlineDefault is how long an instance of an unproven spec may take to become ready.
	deadlineDefault = 2 * time.Minute
	// crashesMax is the restart limit for an instance of an unproven spec.
	crashesMax = 3
	// While a deadline runs, it is checked every checkInterval. A gap of more than suspendedAfter means that the cell did
	// not run.
	checkInterval  = time.Second
	suspendedAfter = 3 * time.Second
)

// attempt follows a local instance of a spec that is not known to be good.
type attempt struct {
	dots     uint64 // of the write that it was started for
	restarts uint32 // restart count when first seen
	since    clock.Instant
}

// trial holds this cell's timers for the rollout of one write of a workload. Zero times are not running.
type trial struct {
	dots     uint64
	blocked  clock.Instant // since when no cell could take the revision
	ready    clock.Instant // since when all placed replicas have been ready
	restarts int           // their restarts at that time
	checked  clock.Instant // when a running deadline was last checked
	resumed  clock.Instant // when the cell last came back from being suspended
}

// workloadKinds lists the workload key prefixes.
var workloadKinds = [...]string{schema.PrefixSpread, schema.PrefixStateful, schema.PrefixWasm, schema.PrefixJob}

// rollouts selects the spec in effect, and judges updates.
type rollouts struct{ o *Orchestrator }

// applyRollout selects a workload's effective spec: the desired one or, if its rollout failed, the last good one. It
// depends only on the store, so all cells agree (EXEC-2).
func (rs *rollouts) applyRollout(view *workloadView) {
	r, rollout := revision{view.wanted, view.wantedRaw, view.wantedDigest}, rs.o.views.rollout(view)
	view.rolloutFailure, view.held = nil, false
	if view.frozen || view.wanted == nil { // there is no rollout that could have failed
		rs.o.setSpec(view, r)
		return
	}

	view.rolloutFailure = view.findFailure(rollout)
	if view.rolloutFailure != nil && view.wanted.Update.AutoRollback {
		good, ok := decodeRevision(view.rollbackSpec(rollout))
		// The record may belong to another workload kind with the same name.
		if ok && workload.CheckKey(view.key, good.spec) == nil && good.digest != view.wantedDigest {
			r, view.held = good, true
			if !r.spec.EveryCell && !view.wanted.EveryCell {
				r.spec.Replicas = view.wanted.Replicas // a rollback changes the revision, not the scale
			}
		}
	}

	rs.o.setSpec(view, scheduledRun(r, rollout))
}

// findFailure returns the failure of the operator's present write, or nil.
func (v *workloadView) findFailure(rollout *rolloutView) *schema.RolloutFailure {
	good, known := rollout.revisions[schema.RolloutGood]
	isGood := known && good.digest == v.wantedDigest
	for i := range rollout.rolloutFailures {
		f := &rollout.rolloutFailures[i]
		// Instances are judged only until their revision is good. A later failure comes from a cell that had missed that.
		outdated := isGood && f.Kind != schema.FailedToPlace
		if f.Dots == v.dots && f.Digest == v.wantedDigest && !outdated {
			return f
		}
	}

	return nil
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

// stalled reports whether an instance of the desired revision has failed. The other kinds of failure stop no update,
// because it cannot proceed until their cause has gone.
func (v *workloadView) stalled() bool {
	return v.rolloutFailure != nil && v.rolloutFailure.Kind == schema.FailedToRun && !v.held
}

// onTrial reports whether the desired spec is unproven and has a good predecessor.
func (rs *rollouts) onTrial(view *workloadView) bool {
	good, ok := rs.o.views.rollout(view).revisions[schema.RolloutGood]
	hasPredecessor := ok && good.digest != view.digest
	return hasPredecessor && !view.held && workload.CheckKey(view.key, good.spec) == nil
}

// watchRollout publishes the failure or success of a workload's rollout.
func (rs *rollouts) watchRollout(view *workloadView) {
	// The dots identify the operator's write. Each write starts a new trial, even if it repeats a spec.
	if view.trial.dots != view.dots {
		view.trial = trial{dots: view.dots}
	}
	if self := rs.o.host.Self(); self.Booting || self.Leaving {
		return
	}

	// A job is judged by its exit code instead; see jobOutcome.
	hasRollout := view.spec != nil && !view.spec.Job
	if !hasRollout || view.frozen || view.held {
		return
	}

	view.trial.detectSuspension(rs.o.host.Now())
	// A first revision is exempt, because there is nothing to roll back to.
	if rs.onTrial(view) {
		for _, l := range view.local {
			if l.exists() && l.digest == view.digest && l.actual.State != reconcile.Stopping {
				rs.judgeInstance(view, l)
			}
		}
		rs.judgePreparation(view)
	}

	rs.judgePlacement(view)
	rs.prove(view)
}

// detectSuspension notes that the cell was suspended if the periodic check of a running deadline is long overdue.
func (t *trial) detectSuspension(now clock.Instant) {
	if t.checked != 0 && now.Sub(t.checked) > suspendedAfter {
		t.resumed = now
	}
	t.checked = 0 // missesDeadline sets it again if a deadline is still running
}

// missesDeadline reports whether limit has passed since start. The deadline starts again after the cell was suspended:
// its instances may have been suspended too, and it has yet to learn how the rollout went on.
func (rs *rollouts) missesDeadline(view *workloadView, start clock.Instant, limit time.Duration) bool {
	if rs.o.elapsed(view, max(start, view.trial.resumed), limit) {
		return true
	}
	view.trial.checked = rs.o.host.Now()
	rs.o.wakeAt(view, view.trial.checked.Add(checkInterval))
	return false
}

// judgeInstance fails the rollout if a local instance of the desired spec keeps restarting, exits with an error or
// misses its deadline. It withdraws this cell's report of such a failure once the instance has stayed ready.
func (rs *rollouts) judgeInstance(view *workloadView, l *localInstance) {
	actual, a := &l.actual, &l.attempt
	// Each write of the workload is judged afresh, and the time spent waiting for data is not the revision's fault.
	if a.dots != view.dots || l.awaitsData() {
		*a = attempt{dots: view.dots, restarts: actual.Restarts, since: rs.o.host.Now()}
	}

	stable := l.streak.ready != 0 && l.streak.restarts == actual.Restarts
	if actual.State == reconcile.Ready && stable && rs.o.elapsed(view, l.streak.ready, goodAfter) {
		a.restarts = actual.Restarts // earlier restarts no longer count
		if f := view.rolloutFailure; f != nil && f.Kind == schema.FailedToRun && f.Cell == rs.o.self {
			rs.clearFailure(view)
		}
		return
	}

	limit := rolloutDeadline(view.spec) + startPeriod(view.spec)
	var reason string
	switch {
	case actual.Restarts >= a.restarts+crashesMax:
		reason = fmt.Sprintf("restarted %d times", actual.Restarts-a.restarts)
	case actual.State == reconcile.Exited && actual.ExitCode != 0:
		reason = "ended"
	case actual.State != reconcile.Ready && actual.State != reconcile.Exited && rs.missesDeadline(view, a.since, limit):
		reason = fmt.Sprintf("not ready within %s of its start", limit)
	default:
		return
	}

	if actual.Reason != "" {
		reason += ": " + actual.Reason
	} else if actual.ExitCode != 0 {
		reason += fmt.Sprintf(": exit code %d", actual.ExitCode)
	}

	rs.publishFailure(view, schema.FailedToRun, reason)
}

// judgePreparation fails a rollout whose prefetch has kept failing for the rollout deadline. A slow prefetch is not a
// failure, since the old instances keep serving.
func (rs *rollouts) judgePreparation(view *workloadView) {
	limit := rolloutDeadline(view.spec)
	for _, p := range view.prefetches {
		if !p.forUpdate || p.id.Digest != view.digest || p.failing == 0 {
			continue
		}
		if rs.o.host.Self().Isolated { // the partition explains the failure, so the deadline starts when it ends
			p.failing = rs.o.host.Now()
		}
		if rs.missesDeadline(view, p.failing, limit) {
			rs.publishFailure(view, schema.FailedToPrepare, fmt.Sprintf("could not be prepared for %s: %s", limit, p.failure))
		}
	}
}

// judgePlacement fails a rollout if a replica's successor has fitted nowhere for too long, and clears the failure once
// that is over.
func (rs *rollouts) judgePlacement(view *workloadView) {
	replicas := view.plan.Replicas

	// Only the cell of the first blocked replica judges. While it is isolated, the partition may be the cause.
	first := slices.IndexFunc(replicas, func(r decide.Replica) bool { return r.Blocked })
	isJudge := first >= 0 && replicas[first].Cell == rs.o.self && !rs.o.host.Self().Isolated
	if !isJudge {
		view.trial.blocked = 0
		if rs.hasOvercomeFailure(view) {
			rs.clearFailure(view)
		}
		return
	}

	view.trial.blocked = cmp.Or(view.trial.blocked, rs.o.host.Now())
	// The wait is as long as that for the alarm about any other shortfall, unless the spec has a shorter deadline.
	if rs.missesDeadline(view, view.trial.blocked, min(outageAfter, rolloutDeadline(view.spec))) {
		rs.publishFailure(view, schema.FailedToPlace, "could not be placed: "+rs.o.shortfall(view))
	}
}

// hasOvercomeFailure reports whether a rollout that could not be placed or prepared has gone on after all: the revision
// runs on this cell, and no successor waits for a cell or a prefetch. A failure to run is left to judgeInstance.
func (rs *rollouts) hasOvercomeFailure(view *workloadView) bool {
	if f := view.rolloutFailure; f == nil || f.Kind == schema.FailedToRun || view.plan.Blocked > 0 {
		return false
	}

	runsHere := false
	for cell, instance := range view.instances() {
		if instance.Digest != view.digest || !rs.o.cell(cell).Live() {
			continue
		}
		if instance.State == schema.EndpointReserved && !instance.Prepared {
			return false
		}
		if cell == rs.o.self && instance.Exists() {
			runsHere = true
		}
	}

	return runsHere
}

// publishFailure publishes the failure of a rollout, unless one is known already. Only a failure to run
// replaces a failure of another kind.
func (rs *rollouts) publishFailure(view *workloadView, kind schema.FailureKind, reason string) {
	if f := view.rolloutFailure; f != nil && (f.Kind == schema.FailedToRun || kind != schema.FailedToRun) {
		return
	}
	rs.o.host.Log(controller.LevelWarning, "update of "+view.key+" has failed here: "+reason)
	failure := schema.RolloutFailure{Dots: view.dots, Digest: view.wantedDigest, Cell: rs.o.self, Kind: kind, Reason: reason}
	rs.o.host.Publish(schema.RolloutKey(view.name, schema.RolloutFailed), schema.AppendRolloutFailure(nil, failure))
}

func (rs *rollouts) clearFailure(view *workloadView) {
	rs.o.host.Publish(schema.RolloutKey(view.name, schema.RolloutFailed), nil)
}

// prove records a spec as good once it has been ready on every placed replica for long enough. Replicas that have no
// cell, or whose cell is down, drained or leaving, need not be ready. The cell of the first updated replica writes the
// record.
func (rs *rollouts) prove(view *workloadView) {
	rollout := rs.o.views.rollout(view)
	if bytes.Equal(rollout.good, view.raw) {
		return
	}

	since := view.trial.ready
	view.trial.ready = 0 // each early return below stops the timer
	var writer wire.CellID
	for _, replica := range view.plan.Replicas {
		if !replica.Updated && !replica.Waiting && !rs.o.cell(replica.Cell).Emptying() {
			return
		}
		if replica.Updated {
			writer = cmp.Or(writer, replica.Cell)
		}
	}

	if writer != rs.o.self {
		return
	}

	// Any restart begins the wait anew, because an instance can crash and be ready again between two visits.
	restarts := 0
	for _, instance := range view.instances() {
		if instance.Digest == view.digest {
			restarts += int(instance.Restarts)
		}
	}

	if since == 0 || restarts != view.trial.restarts {
		since = rs.o.host.Now()
	}

	view.trial.ready, view.trial.restarts = since, restarts
	if !rs.o.elapsed(view, since, goodAfter+time.Duration(view.spec.Update.MinReadySeconds)*time.Second) {
		return
	}

	// A good spec also ends the recorded failures, whether they concern this write or an earlier one.
	failed := len(rollout.rolloutFailures) > 0
	rs.o.host.Publish(schema.RolloutKey(view.name, schema.RolloutGood), view.raw)
	if failed {
		rs.clearFailure(view)
	}
}

// rolloutDeadline returns how long an instance may take to become ready.
func rolloutDeadline(spec *workload.Spec) time.Duration {
	return cmp.Or(time.Duration(spec.Update.DeadlineSeconds)*time.Second, deadlineDefault)
}
