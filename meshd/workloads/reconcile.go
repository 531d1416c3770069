package workloads

import (
	"slices"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/placement"
	"colloid.net/meshd/workloads/reconcile"
)

const (
	// planDelay batches changes that arrive together.
	planDelay = 10 * time.Millisecond
	// planInterval limits the rate of planning under continuous change.
	planInterval = 100 * time.Millisecond
)

// planChanged schedules a new plan.
func (o *Orchestrator) planChanged() {
	if v := &o.views; !v.planDirty {
		v.planDirty, v.planDue = true, max(o.host.Now().Add(planDelay), v.plannedAt.Add(planInterval))
	}
}

// freshPlan recomputes the plan if anything it depends on has changed.
func (o *Orchestrator) freshPlan() {
	if !o.views.planDirty {
		return
	}
	o.runner.holds = o.host.UpdateHolds()
	o.views.planDirty, o.views.plannedAt = false, o.host.Now()
	o.scheduler.gather()
	o.plan = o.planner.Compute(o.scheduler.cells, o.scheduler.workloads)
	o.generation++
	o.runner.holds = min(o.runner.holds, o.scheduler.deadline())
	o.jobs.trigger()
	for _, view := range o.views.workloads {
		view.outage.observe(o.host.Now(), view)
	}
	o.views.runDirty = true
}

// actuate recomputes the plan when its inputs changed and turns differences into actions.
func (o *Orchestrator) actuate() {
	if min(o.rollout.due, o.failures.due).Reached(o.host.Now()) {
		o.views.runDirty = true
	}
	if o.runner.holds.Reached(o.host.Now()) {
		o.runner.holds = clock.Never // recomputed with the plan
		o.planChanged()
	}
	if o.views.planDirty && o.views.planDue.Reached(o.host.Now()) {
		o.freshPlan()
	}
	if !o.runner.works() || !o.runner.listed {
		return
	}
	if o.views.planDirty || !o.views.runDirty && !o.reconciler.Deadline().Reached(o.host.Now()) {
		return
	}
	o.views.runDirty = false
	o.recordInstances()
	input := o.reconcileInput()
	for _, action := range o.reconciler.Run(o.host.Now(), &input) {
		if !o.fillEnvironment(&action) {
			o.reconciler.Unsent(action) // the environment just vanished; retry on the next change
			continue
		}
		if o.config.Runner == nil || !o.config.Runner.Do(action) {
			o.actionsDelayed++
			o.reconciler.Unsent(action)
			continue
		}
		o.actions++
		if action.Kind != reconcile.Withdraw { // Withdraw has no completion report
			o.logAction(action)
		}
	}
	o.releaseSlots()
	o.dropOrphanedDenials()
	for _, id := range o.reconciler.DrainingChanged() {
		if actual, here := o.runner.actual[id]; here {
			o.publishEndpoint(schema.WorkloadName(actual.Key))
		}
	}
	o.rollout.watchRollouts()
	o.failures.watch()
}

// recordInstances publishes the facts about local instances that must outlive them.
func (o *Orchestrator) recordInstances() {
	for _, actual := range o.actualSorted() {
		view := o.views.workloads[actual.Key]
		if view == nil || view.input == nil || actual.State == reconcile.Denied {
			continue
		}
		o.ownership.claim(view, &actual, false) // also for an instance from before a join, whose key hash differs
		if view.hash == actual.ID.KeyHash {
			o.history.retain(view, &actual)
			if actual.State == reconcile.Exited {
				o.jobs.recordCompletion(view)
			}
		}
	}
}

func (o *Orchestrator) logAction(action reconcile.Action) {
	o.host.Log(controller.LevelInfo, action.Kind.String()+" "+action.Key+" ("+hex64(action.ID.Digest)+")")
}

func (o *Orchestrator) reconcileInput() reconcile.Input {
	if o.evacuation.stop || o.host.Self().Revoked || o.host.Authority().Stopped() {
		return reconcile.Input{Self: o.self, Authoritative: true, Plan: o.plan, Actual: o.actualSorted()}
	}
	return reconcile.Input{
		Self:          o.self,
		Authoritative: o.host.Self().Authoritative,
		HoldStarts:    !o.host.Self().MayStart,
		Plan:          o.plan,
		Workloads:     o.scheduler.workloads,
		Frozen:        o.isFrozen,
		Ready:         o.serves,
		ReadyOld: func(keyHash uint64, cell wire.CellID, slot uint16) bool {
			return o.serves(keyHash, cell, slot, 0)
		},
		Occupied: o.isOccupied,
		Halted:   o.rollout.isHalted,
		Startable: func(w *placement.Workload) bool {
			view := o.views.byHash[w.KeyHash]
			return view.signed.Permits(w.Key, w.Encoded) && o.secrets.startable(w) &&
				(view.fallback || o.jobs.blocker(view) == nil)
		},
		Gate:     o.gate,
		Leaving:  o.host.Self().Leaving,
		Capacity: o.runner.capacity(),
		Drained:  o.member(o.self).Drained,
		Unprepared: func(keyHash uint64) bool {
			view := o.views.byHash[keyHash]
			return view != nil && o.rollout.saysUnprepared(view)
		},
		Actual: o.actualSorted(),
	}
}

func (o *Orchestrator) isFrozen(keyHash uint64) bool {
	if view := o.views.byHash[keyHash]; view != nil {
		return view.frozen || view.fallback
	}
	// Key hashes differ between clusters, so an instance started before a join must be matched by key.
	for id, actual := range o.runner.actual {
		if id.KeyHash == keyHash {
			view := o.views.workloads[actual.Key]
			return view != nil && view.frozen || o.unsigned(actual.Key)
		}
	}
	return false
}

// isReady reports whether a cell has published a ready instance in the slot. Digest 0 matches any revision.
func (o *Orchestrator) isReady(keyHash uint64, cell wire.CellID, slot uint16, digest uint64) bool {
	endpoint := o.endpointOf(keyHash, cell)
	if endpoint == nil {
		return false
	}
	for i := range endpoint.Instances {
		instance := &endpoint.Instances[i]
		if instance.State == schema.EndpointReady && instance.Slot == slot &&
			(digest == 0 || instance.Digest == digest) {
			return true
		}
	}
	return false
}

// serves reports whether a replica is ready on a cell that is not suspected, or has completed. A digest of 0 matches
// any revision. A specific revision must have completed successfully, so that a failing one does not advance a rollout.
func (o *Orchestrator) serves(keyHash uint64, cell wire.CellID, slot uint16, digest uint64) bool {
	view := o.views.byHash[keyHash]
	if view == nil {
		return false
	}
	failed := func(c occupant) bool { return c.cell == cell && c.Slot == slot && c.ExitCode != 0 }
	return view.hasCompleted(cell, slot) && (digest == 0 || !slices.ContainsFunc(view.completed, failed)) ||
		o.scheduler.trusts(cell) && o.isReady(keyHash, cell, slot, digest)
}

// gate implements reconcile.Input.Gate.
func (o *Orchestrator) gate(keyHash uint64, slot uint16) (start, stop bool) {
	view := o.views.byHash[keyHash]
	if view == nil {
		return false, false
	}
	start, stop, _ = o.ownership.gate(view, slot)
	if view.fallback && view.spec.Stateful {
		start = start && o.scheduler.vacant(view, slot)
	}
	return start && (!view.frozen || view.mayRestore(slot) && !o.runsFromBeforeJoin(view, slot)), stop
}

// runsFromBeforeJoin reports whether a local slot has an instance with the key hash of this cell's previous cluster.
func (o *Orchestrator) runsFromBeforeJoin(view *workloadView, slot uint16) bool {
	for id, actual := range o.runner.actual {
		if actual.Key == view.key && id.Slot == slot && id.KeyHash != view.hash {
			return true
		}
	}
	return false
}

func (o *Orchestrator) endpointOf(keyHash uint64, cell wire.CellID) *schema.CellEndpoint {
	view := o.views.byHash[keyHash]
	if view == nil {
		return nil
	}
	endpoint := o.views.endpoints[endpointID{cell, schema.WorkloadName(view.key)}]
	if endpoint == nil || endpoint.KeyHash != keyHash {
		return nil
	}
	return endpoint
}

// isOccupied reports whether another live cell still has an instance in a stateful slot (SAFE-5).
func (o *Orchestrator) isOccupied(keyHash uint64, slot uint16) bool {
	return slices.ContainsFunc(o.views.byHash[keyHash].occupants, func(c occupant) bool {
		return c.Slot == slot && c.cell != o.self && c.live && c.State != schema.EndpointPending
	})
}

func sortedEndpointIDs[V any](m map[endpointID]V) []endpointID {
	ids := make([]endpointID, 0, len(m))
	for id := range m {
		ids = append(ids, id)
	}
	slices.SortFunc(ids, func(a, b endpointID) int {
		if a.cell != b.cell {
			if a.cell < b.cell {
				return -1
			}
			return 1
		}
		if a.workload < b.workload {
			return -1
		} else if a.workload > b.workload {
			return 1
		}
		return 0
	})
	return ids
}
