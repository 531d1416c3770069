package workloads

import (
	"bytes"
	"fmt"
	"slices"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/decide"
	"colloid.net/meshd/workloads/placement"
	"colloid.net/meshd/workloads/rollout"
	"colloid.net/meshd/workloads/runstate"
	"colloid.net/meshd/workloads/summary"
)

// workloadKinds lists the workload key prefixes.
var workloadKinds = [...]string{schema.PrefixSpread, schema.PrefixStateful, schema.PrefixWasm, schema.PrefixJob}

// rollouts selects the spec in effect, and judges updates.
type rollouts struct {
	*localCell
	views     *views
	cells     *cells
	specs     *specs
	denials   *denials
	ownership *ownership
	rank      func(*workloadView) []decide.Ranked
}

// applyRollout selects a workload's effective spec: the desired one or, if its rollout failed, the last good one. It
// depends only on the store, so all cells agree (EXEC-2).
func (rs *rollouts) applyRollout(view *workloadView) {
	r, stored := revision{view.wanted, view.wantedRaw, view.wantedDigest}, rs.views.rollout(view)
	view.rolloutFailure, view.held = nil, false
	if view.frozen || view.wanted == nil { // there is no rollout that could have failed
		rs.specs.setSpec(view, r)
		return
	}

	lastGood, known := stored.revisions[schema.RolloutGood]
	isGood := known && lastGood.digest == view.wantedDigest
	view.rolloutFailure = rollout.FindFailure(stored.rolloutFailures, view.dots, view.wantedDigest, isGood)
	if view.rolloutFailure != nil && view.wanted.Update.AutoRollback {
		good, ok := decodeRevision(view.rollbackSpec(stored))
		// The record may belong to another workload kind with the same name.
		mayReturn := ok && workload.CheckKey(view.key, good.spec) == nil && !view.predatesRestore(good.spec)
		if mayReturn && good.digest != view.wantedDigest {
			r, view.held = good, true
			if !r.spec.EveryCell && !view.wanted.EveryCell {
				r.spec.Replicas = view.wanted.Replicas // a rollback changes the revision, not the scale
			}
		}
	}

	rs.specs.setSpec(view, scheduledRun(r, stored))
}

// rollbackSpec returns the last good spec. Any member can write that record, so with signatures only the revision that
// the operator named will do.
func (v *workloadView) rollbackSpec(stored *rolloutView) []byte {
	if len(stored.good) == 0 || v.signed.Permits(v.key, stored.good) {
		return stored.good
	}

	for _, r := range stored.revisions {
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
	good, ok := rs.views.rollout(view).revisions[schema.RolloutGood]
	hasPredecessor := ok && good.digest != view.digest && !view.predatesRestore(good.spec)
	return hasPredecessor && !view.held && workload.CheckKey(view.key, good.spec) == nil
}

// watchRollout publishes the failure or success of a workload's rollout. It reports whether that has changed the input
// of the decision.
func (rs *rollouts) watchRollout(view *workloadView) (changed bool) {
	if self := rs.host.Self(); self.Booting || self.Leaving {
		return false
	}

	// A job is judged by its exit code instead; see jobOutcome.
	hasRollout := view.spec != nil && !view.spec.Job
	if !hasRollout || view.frozen || view.held || view.restoring != nil {
		return false
	}

	view.trial.Begin(rs.host.Now(), view.dots)
	for _, l := range view.local {
		record := rs.ownInstance(view, l.slot, l.digest)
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
	rs.wakeAt(view, view.trial.Due())
	return changed
}

// isGood reports whether the revision in effect has passed its probation in every placed replica.
func (rs *rollouts) isGood(view *workloadView) bool {
	good, ok := rs.views.rollout(view).revisions[schema.RolloutGood]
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

// judgeInstance fails the rollout if a local instance of the desired spec has failed its probation or misses its
// deadline. It withdraws this cell's report of such a failure if the instance passes after all.
func (rs *rollouts) judgeInstance(view *workloadView, record *schema.EndpointInstance, l *localInstance) {
	actual := &l.actual
	if record.Passed {
		f := view.rolloutFailure
		failedHere := f != nil && f.Kind == schema.FailedToRun && f.Cell == rs.self
		if failedHere && l.justPassed {
			rs.clearFailure(view)
		}

		l.justPassed = false
		return
	}

	isRetried := view.trial.Follow(&l.attempt, actual)
	if isRetried {
		record.Failed = false
	}

	isFirstStart := actual.State == runstate.Starting && actual.PID != 0 && actual.Restarts == 0
	if !rs.isUpdate(view, record) && (!isFirstStart || rs.isGood(view)) {
		return
	}

	reason := view.trial.WhyFailed(view.spec, l.attempt, actual, record.Failed)
	if reason == "" {
		rs.noteDeadline(view, record, l)
		return
	}

	cannotLaunch := record.Tentative && !record.Proven && actual.ExitCode == runstate.ExitUnknown
	if cannotLaunch && rs.triesElsewhere(view, reason) {
		return
	}

	// A slow instance may go on trying, unless it keeps its predecessor from serving.
	if record.Tentative && record.Replaces {
		record.Failed = true
	}

	rs.publishFailure(view, schema.FailedToRun, reason)
}

// noteDeadline tells an operator who waits how long an instance that fails its health check has left.
func (rs *rollouts) noteDeadline(view *workloadView, record *schema.EndpointInstance, l *localInstance) {
	if l.actual.State != runstate.Starting || l.actual.PID == 0 || record.Reason == "" {
		return
	}

	// Rounding must not change the record on every visit.
	const slack = 2 * time.Second
	deadline := rs.host.Wall().Add(view.trial.TimeLeft(view.spec, l.attempt, &l.actual))
	if deadline.Sub(time.Unix(int64(record.Deadline), 0)).Abs() > slack {
		record.Deadline = uint64(max(1, deadline.Unix()))
	}
}

// judgePreparation fails a rollout whose prefetch has kept failing for the rollout deadline. A slow prefetch is not a
// failure, since the old instances keep serving.
func (rs *rollouts) judgePreparation(view *workloadView) {
	limit := rollout.Deadline(view.spec)
	for _, p := range view.prefetches {
		if p.purpose != forUpdate || p.id.Digest != view.digest || p.failing == 0 {
			continue
		}
		if rs.host.Self().Isolated { // the partition explains the failure, so the deadline starts when it ends
			p.failing = rs.host.Now()
		}
		if rs.leavesToAnother(view, p) {
			continue
		}
		if view.trial.Misses(p.failing, limit) {
			rs.publishFailure(view, schema.FailedToPrepare, fmt.Sprintf("could not be prepared for %s: %s", limit, p.failure))
		}
	}
}

// leavesToAnother refuses the desired revision on this cell, which cannot fetch it although another can, and reports
// whether it has. A missing image or an outage of the registry thus moves nothing.
func (rs *rollouts) leavesToAnother(view *workloadView, p *prefetch) bool {
	reservation := rs.ownInstance(view, p.id.Slot, p.id.Digest)
	if reservation == nil || isPinned(view.spec) || !rs.views.isFetchedElsewhere(view, reservation) || !rs.hasFreeCell(view) {
		return false
	}

	// The registry may have recovered since the last attempt, so only the next one counts.
	if p.excused == 0 {
		p.excused = p.failures
		p.again = 0
		rs.wakeAt(view, rs.host.Now().Add(batchDelay))
	}
	if p.failures <= p.excused {
		return false
	}

	rs.denials.deny(view, view.digest, p.failure)
	return true
}

// hasFreeCell reports whether a cell without a replica could take the desired revision.
func (rs *rollouts) hasFreeCell(view *workloadView) bool {
	return slices.ContainsFunc(rs.rank(view), func(c decide.Ranked) bool { return !c.Placed && c.Blocker == placement.Nothing })
}

// triesElsewhere refuses the desired revision on this cell, which cannot launch it, and reports whether it has.
// The host may be at fault, for instance with a full disk. Until the revision has run somewhere only one more cell is
// tried, so that a missing image does not send its replica round the cluster.
func (rs *rollouts) triesElsewhere(view *workloadView, reason string) bool {
	if view.spec.Stateful || isPinned(view.spec) || view.rolloutFailure != nil {
		return false
	}
	if rs.denials.hasRefused(view, rs.self, view.digest) {
		return true
	}

	hasRun := slices.ContainsFunc(view.plan.Replicas, func(r decide.Replica) bool { return r.Updated })
	if !hasRun && len(rs.denials.refusals(view, view.digest)) > 0 {
		return false
	}

	if !rs.hasFreeCell(view) {
		return false
	}

	rs.denials.deny(view, view.digest, reason)
	return true
}

// judgePlacement fails a rollout if a replica's successor has fitted nowhere for too long, and clears the failure once
// that is over.
func (rs *rollouts) judgePlacement(view *workloadView) {
	replicas := view.plan.Replicas

	// The wait is as long as that for the alarm about any other shortfall, unless the spec has a shorter deadline.
	limit := min(summary.OutageAfter, rollout.Deadline(view.spec))

	// Only the cell of the first blocked replica judges. While it is isolated, the partition may be the cause. Volumes
	// that are moving to a suitable cell take as long as their copy needs.
	first := slices.IndexFunc(replicas, func(r decide.Replica) bool { return r.Blocked && !rs.ownership.isMoving(view, r) })
	isJudge := first >= 0 && replicas[first].Cell == rs.self && !rs.host.Self().Isolated
	if !isJudge && rs.hasOvercomeFailure(view) {
		rs.clearFailure(view)
	}

	if view.trial.StaysBlocked(isJudge, limit) {
		rs.publishFailure(view, schema.FailedToPlace, "could not be placed: "+rs.denials.shortfall(view))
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
		if instance.Digest != view.digest || !rs.cells.get(cell).Live() {
			continue
		}
		if instance.State == schema.EndpointReserved && !instance.Prepared {
			return false
		}
		if cell == rs.self && instance.Exists() {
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
	rs.host.Log(controller.LevelWarning, "update of "+view.key+" has failed here: "+reason)
	failure := schema.RolloutFailure{Dots: view.dots, Digest: view.wantedDigest, Cell: rs.self, Kind: kind, Reason: reason}
	rs.host.Publish(schema.RolloutKey(view.name, schema.RolloutFailed), schema.AppendRolloutFailure(nil, failure))
}

func (rs *rollouts) clearFailure(view *workloadView) {
	rs.host.Publish(schema.RolloutKey(view.name, schema.RolloutFailed), nil)
}

// prove records a spec as good once it has passed its probation in every placed replica.
func (rs *rollouts) prove(view *workloadView) {
	stored := rs.views.rollout(view)
	if bytes.Equal(stored.good, view.raw) {
		return
	}

	writer := rollout.Prover(view.plan.Replicas, rs.cells.cluster.Cell)
	if writer != rs.self || view.settling(rs.host.Now()) {
		return
	}

	// A good spec also ends the recorded failures, whether they concern this write or an earlier one.
	failed := len(stored.rolloutFailures) > 0
	rs.host.Publish(schema.RolloutKey(view.name, schema.RolloutGood), view.raw)
	if failed {
		rs.clearFailure(view)
	}
}
