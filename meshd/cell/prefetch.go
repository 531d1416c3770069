package cell

import (
	"fmt"
	"strings"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/placement"
	"colloid.net/meshd/reconcile"
	"colloid.net/meshd/state"
	"colloid.net/workload"
)

// prepareFailureMax limits a stored prefetch error, in bytes.
const prepareFailureMax = 200

// HelperPrepared records the result of a Prepare action; failure is empty on success. Results for outdated specs are
// ignored.
func (c *Cell) HelperPrepared(now clock.Instant, id reconcile.InstanceID, failure string) {
	c.now = now
	if failure != "" {
		failure = string(state.Printable(failure, prepareFailureMax))
	}
	if !c.reconciler.Prepared(now, id, failure) {
		return
	}
	if view := c.views.byHash[id.KeyHash]; view != nil && failure != "" {
		c.log(LevelWarning, "cannot prepare "+view.key+" ("+hex64(id.Digest)+"): "+failure)
	}
	c.views.runDirty = true
	c.drain()
}

// Preparation returns the prefetch state of an instance, for tests.
func (c *Cell) Preparation(id reconcile.InstanceID) (reconcile.Preparation, bool) {
	return c.reconciler.Preparation(id)
}

// preparing returns this cell's prefetch of the workload's effective spec, for an update or as a failover candidate.
func (c *Cell) preparing(view *workloadView) (reconcile.InstanceID, reconcile.Preparation, bool) {
	for _, replica := range c.plan.Of(view.hash) {
		if replica.Cell != c.config.Self {
			continue
		}
		id := reconcile.InstanceID{KeyHash: view.hash, Slot: replica.Slot, Digest: view.digest}
		if p, ok := c.reconciler.Preparation(id); ok && p.ForUpdate {
			return id, p, true
		}
	}
	if slot, ok := c.plan.StandsBy(view.hash, c.config.Self); ok {
		id := reconcile.InstanceID{KeyHash: view.hash, Slot: slot, Digest: view.digest}
		p, ok := c.reconciler.Preparation(id)
		return id, p, ok
	}
	return reconcile.InstanceID{}, reconcile.Preparation{}, false
}

// waitsForPreparation returns the status reason for an update that is blocked on a prefetch, or "".
func (c *Cell) waitsForPreparation(view *workloadView) string {
	_, p, ok := c.preparing(view)
	if !ok || !p.ForUpdate || p.Done {
		return ""
	}
	text := "on cell " + c.config.Self.String() + ": the update is waiting, "
	if p.Failure != "" {
		return text + "prefetch failed: " + p.Failure
	}
	return text + "its image or module is being fetched"
}

// failoverReason returns the placement reason for a failover candidate. Prefetch progress is known only for this cell.
func (c *Cell) failoverReason(view *workloadView, ranked *placement.Ranked) string {
	text := ranked.Verdict + "; failover candidate"
	if ranked.Cell != c.config.Self {
		return text
	}
	_, p, _ := c.preparing(view)
	switch {
	case p.Failure != "":
		return text + ", prefetch failed: " + p.Failure
	case p.Done:
		return text + ", prepared"
	case p.Asked:
		return text + ", prefetching"
	case c.runner.known && !c.runner.hello.TakesPrepare:
		return text + ", its runnerd is too old to prefetch"
	}
	return text + ", not prepared yet"
}

// unprepared prefixes the reason of a rollout that failed to prefetch. It is matched in replicated data.
const unprepared = "could not be prepared"

// saysUnprepared reports whether the rollout failed because this cell's prefetch did.
func (c *Cell) saysUnprepared(view *workloadView) bool {
	v := view.verdict
	return v != nil && v.Cell == c.config.Self && strings.HasPrefix(v.Reason, unprepared)
}

// judgePreparation fails a rollout whose prefetch has kept failing for the rollout deadline. A slow prefetch is not a
// failure, since the old instances keep serving.
func (c *Cell) judgePreparation(view *workloadView) {
	if c.reconciler.Preparations() == 0 || !placement.Fetches(view.spec) {
		return
	}
	id, p, ok := c.preparing(view)
	if !ok || !p.ForUpdate || !c.onTrial(view) {
		return
	}
	if p.Failure == "" {
		if p.Done && c.saysUnprepared(view) {
			c.publish(state.RolloutKey(state.WorkloadName(view.key), state.RolloutVerdict), nil) // the prefetch has recovered
		}
		return
	}
	a := c.rollout.attempts[id]
	if a == nil || a.dots != view.dots {
		a = &attempt{dots: view.dots, since: c.now}
		c.rollout.attempts[id] = a
	}
	a.seen = true
	limit := rolloutDeadline(view.spec)
	if end := a.since.Add(limit); !end.Reached(c.now) {
		c.rollout.due = clock.Earliest(c.rollout.due, end)
		return
	}
	if view.verdict == nil {
		c.condemn(view, &reconcile.Actual{Reason: p.Failure}, fmt.Sprintf("%s for %s", unprepared, limit))
	}
}

// rolloutDeadline returns how long an instance may take to become ready.
func rolloutDeadline(spec *workload.Spec) time.Duration {
	if spec.Update.DeadlineSeconds != 0 {
		return time.Duration(spec.Update.DeadlineSeconds) * time.Second
	}
	return deadlineDefault
}
