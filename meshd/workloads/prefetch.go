package workloads

import (
	"fmt"
	"strings"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/placement"
	"colloid.net/meshd/workloads/reconcile"
	"colloid.net/workload"
)

// prepareFailureMax limits a stored prefetch error, in bytes.
const prepareFailureMax = 200

// HelperPrepared records the result of a Prepare action; failure is empty on success. Results for outdated specs are
// ignored.
func (o *Orchestrator) HelperPrepared(id reconcile.InstanceID, failure string) {
	if failure != "" {
		failure = string(schema.Printable(failure, prepareFailureMax))
	}
	if !o.reconciler.Prepared(o.host.Now(), id, failure) {
		return
	}
	if view := o.views.byHash[id.KeyHash]; view != nil && failure != "" {
		o.host.Log(controller.LevelWarning, "cannot prepare "+view.key+" ("+hex64(id.Digest)+"): "+failure)
	}
	o.views.runDirty = true
}

// Preparation returns the prefetch state of an instance, for tests.
func (o *Orchestrator) Preparation(id reconcile.InstanceID) (reconcile.Preparation, bool) {
	return o.reconciler.Preparation(id)
}

// preparing returns this cell's prefetch of the workload's effective spec, for an update or as a failover candidate.
func (o *Orchestrator) preparing(view *workloadView) (reconcile.InstanceID, reconcile.Preparation, bool) {
	for _, replica := range o.plan.Of(view.hash) {
		if replica.Cell != o.self {
			continue
		}
		id := reconcile.InstanceID{KeyHash: view.hash, Slot: replica.Slot, Digest: view.digest}
		if p, ok := o.reconciler.Preparation(id); ok && p.ForUpdate {
			return id, p, true
		}
	}
	if slot, ok := o.plan.IsFailoverCandidate(view.hash, o.self); ok {
		id := reconcile.InstanceID{KeyHash: view.hash, Slot: slot, Digest: view.digest}
		p, ok := o.reconciler.Preparation(id)
		return id, p, ok
	}
	return reconcile.InstanceID{}, reconcile.Preparation{}, false
}

// waitsForPreparation returns the status reason for an update that is blocked on a prefetch, or "".
func (r *reporter) waitsForPreparation(view *workloadView) string {
	_, p, ok := r.o.preparing(view)
	if !ok || !p.ForUpdate || p.Done {
		return ""
	}
	text := "on cell " + r.o.self.String() + ": the update is waiting, "
	if p.Failure != "" {
		return text + "prefetch failed: " + p.Failure
	}
	return text + "its image or module is being fetched"
}

// failoverReason returns the placement reason for a failover candidate. Prefetch progress is known only for this cell.
func (r *reporter) failoverReason(view *workloadView, ranked *placement.Ranked) string {
	text := ranked.Reason + "; failover candidate"
	if ranked.Cell != r.o.self {
		return text
	}
	_, p, _ := r.o.preparing(view)
	switch {
	case p.Failure != "":
		return text + ", prefetch failed: " + p.Failure
	case p.Done:
		return text + ", prepared"
	case p.Asked:
		return text + ", prefetching"
	}
	return text + ", not prepared yet"
}

// unprepared prefixes the reason of a rollout that failed to prefetch. It is matched in replicated data.
const unprepared = "could not be prepared"

// saysUnprepared reports whether the rollout failed because this cell's prefetch did.
func (r *rolloutState) saysUnprepared(view *workloadView) bool {
	v := view.rolloutFailure
	return v != nil && v.Cell == r.o.self && strings.HasPrefix(v.Reason, unprepared)
}

// judgePreparation fails a rollout whose prefetch has kept failing for the rollout deadline. A slow prefetch is not a
// failure, since the old instances keep serving.
func (r *rolloutState) judgePreparation(view *workloadView) {
	if r.o.reconciler.Preparations() == 0 {
		return
	}
	id, p, ok := r.o.preparing(view)
	if !ok || !p.ForUpdate || !r.onTrial(view) {
		return
	}
	if p.Failure == "" {
		if p.Done && r.saysUnprepared(view) {
			r.o.host.Publish(schema.RolloutKey(schema.WorkloadName(view.key), schema.RolloutFailed), nil) // the prefetch has recovered
		}
		return
	}
	a := r.attempts[id]
	if a == nil || a.dots != view.dots {
		a = &attempt{dots: view.dots, since: r.o.host.Now()}
		r.attempts[id] = a
	}
	a.seen = true
	limit := rolloutDeadline(view.spec)
	if end := a.since.Add(limit); !end.Reached(r.o.host.Now()) {
		r.due = clock.Earliest(r.due, end)
		return
	}
	if view.rolloutFailure == nil {
		r.condemn(view, &reconcile.Actual{Reason: p.Failure}, fmt.Sprintf("%s for %s", unprepared, limit))
	}
}

// rolloutDeadline returns how long an instance may take to become ready.
func rolloutDeadline(spec *workload.Spec) time.Duration {
	if spec.Update.DeadlineSeconds != 0 {
		return time.Duration(spec.Update.DeadlineSeconds) * time.Second
	}
	return deadlineDefault
}
