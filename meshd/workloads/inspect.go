package workloads

import (
	"fmt"
	"slices"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/decide"
	"colloid.net/meshd/workloads/gap"
	"colloid.net/meshd/workloads/runstate"
)

// Plan returns the latest decision about a workload, for tests.
func (o *Orchestrator) Plan(key string) decide.Plan {
	if view := o.views.workloads[key]; view != nil {
		return view.plan
	}
	return decide.Plan{}
}

// Gap returns what the cell knows about the gaps of a workload that exists, for tests.
func (o *Orchestrator) Gap(key string) gap.Tracker { return o.views.workloads[key].service.Tracker }

// Idle reports whether the cell has decided about every change that it knows of.
func (o *Orchestrator) Idle() bool {
	return o.queue.due == clock.Never && !o.queue.nextTimer().Reached(o.host.Now()) && o.cells.currentMode() == o.cells.mode
}

// PlanIsShared reports whether the plans are current and depend only on replicated state. The local exceptions are
// isolation, flap damping, a full store, the wait for the cell of a job,
// and a report of this cell's death that it has yet to refute.
func (o *Orchestrator) PlanIsShared() bool {
	self, m := o.host.Self(), o.member(o.self)
	settling := func(key string) bool {
		view := o.views.workloads[key]
		awaitsAttempt := view.isJob() && slices.ContainsFunc(view.plan.Replicas, func(r decide.Replica) bool { return r.Waiting })
		return awaitsAttempt || view.settling(o.host.Now())
	}

	upToDate := o.Idle() && o.cells.due == clock.Never
	inService := m.State == schema.Alive && m.InService && !self.Leaving

	caughtUp := !self.Booting && self.Authoritative && self.MayStart
	if !upToDate || !inService || !caughtUp {
		return false
	}

	return !slices.ContainsFunc(o.views.workloadKeys(), settling)
}

// Audit decides about every workload without acting, and returns an error if that finds a step which the queue has
// missed. The cell must be Idle.
func (o *Orchestrator) Audit() error {
	if !o.cells.mode.acts {
		return nil
	}

	for _, view := range o.views.all {
		plan := decide.Decide(&o.cells.cluster, o.reconciler.describe(view))
		for _, step := range plan.Steps {
			if step.Action != decide.Prepare {
				return fmt.Errorf("%s/%d: the step %q is due, because %s", view.key, step.Record.Slot, step.Action, step.Reason)
			}
		}
	}

	return nil
}

// Prefetched returns the result of an instance's prefetch, for tests. ok is false if the cell needs none.
func (o *Orchestrator) Prefetched(id runstate.InstanceID) (done bool, failure string, ok bool) {
	if _, p := o.prefetches.lookupPrefetch(id); p != nil {
		return p.done != 0, p.failure, true
	}
	return false, "", false
}

// Occupancies lists the bounded tables, for the simulator.
func (o *Orchestrator) Occupancies() []controller.Occupancy {
	return []controller.Occupancy{
		{Name: "instances", Used: len(o.runner.actual), Most: instancesMax},
		{Name: "preparations", Used: o.prefetches.count, Most: failoverImagesMax + instancesMax},
	}
}
