package orchestrator

import (
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/placement"
	"colloid.net/meshd/reconcile"
	"colloid.net/meshd/state"
)

// Plan returns what placement said last, for checkers. It is valid until the next input.
func (o *Orchestrator) Plan() *placement.Plan { return o.plan }

// PlanInput returns, for checkers, what Plan was computed from; current is false if that has changed since.
func (o *Orchestrator) PlanInput() (cells []placement.Cell, workloads []placement.Workload, current bool) {
	if o.views.planDirty {
		return nil, nil, false
	}
	return o.placementCells(), o.placementWorkloads(), true
}

// PlanIsShared reports whether the plan follows from the replicated state alone: it is up to date, and
// none of the local exceptions applies (isolation, re-admission, a full store; F50, F64, F66; a cell that
// others call dead counts on itself until its refutation is out).
func (o *Orchestrator) PlanIsShared() bool {
	self, m := o.host.Self(), o.member(o.self)
	return m.State == state.Alive && m.InService && !self.Booting && !self.Leaving && !self.Isolated &&
		!o.views.planDirty && o.runner.holds == clock.Never
}

// Occupancies lists the bounded tables, for the simulator.
func (o *Orchestrator) Occupancies() []controller.Occupancy {
	return []controller.Occupancy{
		{Name: "instances", Used: len(o.runner.actual), Most: instancesMax},
		{Name: "preparations", Used: o.reconciler.Preparations(), Most: reconcile.PreparationsMax + instancesMax},
	}
}
