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
	"colloid.net/meshd/workloads/placement"
	"colloid.net/meshd/workloads/reconcile"
)

// Thresholds for rollout success and failure.
const (
	// deadlineDefault is how long an instance of an unproven spec may take to become ready.
	deadlineDefault = 2 * time.Minute
	// restartsMax is how often an instance on probation may fail to launch, or be stopped by Colloid or its host.
	restartsMax = 3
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
	dots    uint64
	blocked clock.Instant // since when no cell could take the revision
	checked clock.Instant // when a running deadline was last checked
	resumed clock.Instant // when the cell last came back from being suspended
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

// watchRollout publishes the failure or success of a workload's rollout. It reports whether that has changed the input
// of the decision.
func (rs *rollouts) watchRollout(view *workloadView) (changed bool) {
	// The dots identify the operator's write. Each write starts a new trial, even if it repeats a spec.
	if view.trial.dots != view.dots {
		view.trial = trial{dots: view.dots}
	}
	if self := rs.o.host.Self(); self.Booting || self.Leaving {
		return false
	}

	// A job is judged by its exit code instead; see jobOutcome.
	hasRollout := view.spec != nil && !view.spec.Job
	if !hasRollout || view.frozen || view.held {
		return false
	}

	view.trial.detectSuspension(rs.o.host.Now())
	for _, l := range view.local {
		record := rs.o.ownInstance(view, l.slot, l.digest)
		if l.exists() && l.digest == view.digest && record.State != schema.EndpointStopping {
			hadFailed := record.Failed
			rs.judgeInstance(view, record, l)
			changed = changed || record.Failed != hadFailed
		}
	}

	if rs.onTrial(view) {
		rs.judgePreparation(view)
	}

	rs.judgePlacement(view)
	rs.prove(view)
	return changed
}

// isGood reports whether the revision in effect has passed its probation in every placed replica.
func (rs *rollouts) isGood(view *workloadView) bool {
	good, ok := rs.o.views.rollout(view).revisions[schema.RolloutGood]
	return ok && good.digest == view.digest
}

// isUpdate reports whether an instance is on probation for an update, which fails with it. A first revision may crash
// until what it needs is up, and there is nothing to return to.
func (rs *rollouts) isUpdate(view *workloadView, record *schema.EndpointInstance) bool {
	if record.Passed || record.Digest != view.digest || rs.isGood(view) {
		return false
	}

	return rs.onTrial(view) || (record.Tentative && !view.held)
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

// judgeInstance fails the rollout if a local instance of the desired spec has failed its probation or misses its
// deadline. It withdraws this cell's report of such a failure if the instance passes after all.
func (rs *rollouts) judgeInstance(view *workloadView, record *schema.EndpointInstance, l *localInstance) {
	actual, a := &l.actual, &l.attempt
	if record.Passed {
		f := view.rolloutFailure
		failedHere := f != nil && f.Kind == schema.FailedToRun && f.Cell == rs.o.self
		if failedHere && l.justPassed {
			rs.clearFailure(view)
		}

		l.justPassed = false
		return
	}

	// Each write of the workload is judged afresh, and the time spent waiting for data is not the revision's fault.
	isRetried := a.dots != 0 && a.dots != view.dots
	if isRetried && actual.State != reconcile.Exited {
		record.Failed = false
	}
	if a.dots != view.dots || l.awaitsData() {
		*a = attempt{dots: view.dots, restarts: actual.Restarts, since: rs.o.host.Now()}
	}

	isFirstStart := actual.State == reconcile.Starting && actual.PID != 0 && actual.Restarts == 0
	if !rs.isUpdate(view, record) && (!isFirstStart || rs.isGood(view)) {
		return
	}

	reason := rs.whyFailed(view, record, l)
	if reason == "" {
		return
	}

	if actual.Reason != "" {
		reason += ": " + actual.Reason
	} else if actual.Restarts > 0 || actual.State == reconcile.Exited {
		reason += fmt.Sprintf(": exit code %d", actual.ExitCode)
	}

	cannotLaunch := record.Tentative && !record.Proven && actual.ExitCode == reconcile.ExitUnknown
	if cannotLaunch && rs.triesElsewhere(view, reason) {
		return
	}

	// A slow instance may go on trying, unless it keeps its predecessor from serving.
	if record.Tentative && record.Replaces {
		record.Failed = true
	}

	rs.publishFailure(view, schema.FailedToRun, reason)
}

// whyFailed returns the way in which an instance has failed its probation, or "".
func (rs *rollouts) whyFailed(view *workloadView, record *schema.EndpointInstance, l *localInstance) string {
	actual, a := &l.actual, &l.attempt
	limit := rolloutDeadline(view.spec) + startPeriod(view.spec)

	switch {
	case record.Failed:
		return fmt.Sprintf("ended before it had been ready for %s", view.spec.Update.MinReady())
	case actual.ExitCode == reconcile.ExitUnknown && actual.Restarts >= a.restarts+restartsMax:
		return fmt.Sprintf("restarted %d times", actual.Restarts-a.restarts)
	case actual.State != reconcile.Ready && rs.missesDeadline(view, a.since, limit):
		return fmt.Sprintf("not ready within %s of its start", limit)
	}

	return ""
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

// triesElsewhere refuses the desired revision on this cell, which cannot launch it, and reports whether it has.
// The host may be at fault, for instance with a full disk. Until the revision has run somewhere only one more cell is
// tried, so that a missing image does not send its replica round the cluster.
func (rs *rollouts) triesElsewhere(view *workloadView, reason string) bool {
	if view.spec.Stateful || isPinned(view.spec) || view.rolloutFailure != nil {
		return false
	}
	if rs.o.denials.hasRefused(view, rs.o.self, view.digest) {
		return true
	}

	hasRun := slices.ContainsFunc(view.plan.Replicas, func(r decide.Replica) bool { return r.Updated })
	if !hasRun && len(rs.o.denials.refusals(view, view.digest)) > 0 {
		return false
	}

	isFree := func(c decide.Ranked) bool { return !c.Placed && c.Blocker == placement.Nothing }
	if !slices.ContainsFunc(rs.o.reporter.rank(view), isFree) {
		return false
	}

	rs.o.denials.deny(view, view.digest, reason)
	return true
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

// prove records a spec as good once it has passed its probation in every placed replica. Replicas that have no cell, or
// whose cell is down, drained or leaving, need not pass. The cell of the first updated replica writes the record.
func (rs *rollouts) prove(view *workloadView) {
	rollout := rs.o.views.rollout(view)
	if bytes.Equal(rollout.good, view.raw) {
		return
	}

	var writer wire.CellID
	for _, replica := range view.plan.Replicas {
		if replica.Updated && replica.Passed {
			writer = cmp.Or(writer, replica.Cell)
		} else if !replica.Waiting && !rs.o.cell(replica.Cell).Emptying() {
			return
		}
	}

	if writer != rs.o.self || view.settling(rs.o.host.Now()) {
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
