package workloads

import (
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/placement"
	"colloid.net/meshd/workloads/reconcile"
)

// Plan returns the latest placement, for tests. It is valid until the next input.
func (o *Orchestrator) Plan() *placement.Plan { return o.plan }

// PlanInput returns the inputs of Plan, for tests. current is false if they have since changed.
func (o *Orchestrator) PlanInput() (cells []placement.Cell, workloads []placement.Workload, current bool) {
	if o.views.planDirty {
		return nil, nil, false
	}
	return o.scheduler.cells, o.scheduler.workloads, true
}

// PlanIsShared reports whether the plan is current and depends only on replicated state. The local exceptions are
// isolation, flap damping, a full store, and a report of this cell's death that it has yet to refute.
func (o *Orchestrator) PlanIsShared() bool {
	self, m := o.host.Self(), o.member(o.self)
	return o.scheduler.distrustUntil == 0 && m.State == schema.Alive && m.InService && !self.Booting && !self.Leaving && !self.Isolated &&
		!o.views.planDirty && o.runner.holds == clock.Never
}

// Occupancies lists the bounded tables, for the simulator.
func (o *Orchestrator) Occupancies() []controller.Occupancy {
	return []controller.Occupancy{
		{Name: "instances", Used: len(o.runner.actual), Most: instancesMax},
		{Name: "preparations", Used: o.reconciler.Preparations(), Most: reconcile.PreparationsMax + instancesMax},
	}
}
