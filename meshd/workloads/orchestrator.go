// Package workloads is the workload controller. It mirrors specs and instance records, computes the placement,
// tells runnerd what to start and stop, judges rollouts and reports workload status.
//
// The Helper methods deliver runnerd's events and must be called inside cell.Do. All other methods must be called on
// the cell's goroutine.
package workloads

import (
	"fmt"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/controller/blobs"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/placement"
	"colloid.net/meshd/workloads/reconcile"
)

// Config connects the orchestrator to runnerd.
type Config struct {
	Runner Helper
	// RunnerExpected is set if this host starts a runnerd, whose previous offer then stays valid until it connects.
	RunnerExpected bool
}

// Orchestrator implements controller.Controller for workloads.
type Orchestrator struct {
	host    controller.Host
	config  Config
	self    wire.CellID
	started clock.Instant
	runner  runnerState // survives a change of cluster

	views      views
	planner    *placement.Planner
	plan       *placement.Plan
	reconciler *reconcile.Reconciler
	rollout    rolloutState
	evacuation evacuation
	secrets    secrets
	history    history
	reporter   reporter
	scheduler  scheduler
	ownership  ownership
	failures   failures
	jobs       jobs
	generation uint64 // number of plans computed
	couldStart bool

	actions, actionsDelayed uint64
}

// New returns an orchestrator. Pass its Registration to the cell.
func New(host controller.Host, bodies *blobs.Store, config Config) *Orchestrator {
	o := &Orchestrator{host: host, config: config, secrets: secrets{host, bodies}}
	bodies.Arrived = func() { o.views.runDirty = true }
	o.history, o.reporter = history{o}, reporter{o}
	o.ownership.o = o
	o.runner.init()
	return o
}

// Registration describes the orchestrator to the cell.
func (o *Orchestrator) Registration() controller.Registration {
	return controller.Registration{
		Controller: o,
		Families: []schema.FamilyID{
			schema.FamilyWorkload, schema.FamilyEndpoint, schema.FamilyDeny, schema.FamilyRollout,
		},
		Commands: map[api.Code]controller.Command{
			api.CodeEnvironment: o.secrets.environmentCommand,
			api.CodeRebalance:   o.scheduler.rebalanceCommand,
			api.CodeExplain:     func(key []byte, reply func(controller.Response)) { reply(o.reporter.explainReply(string(key))) },
		},
		Validate:  o.jobs.validate,
		Advertise: o.advertise,
		Writes: struct {
			*history
			*secrets
		}{&o.history, &o.secrets},
		Evacuator: &o.evacuation,
	}
}

// Reset implements controller.Controller.
func (o *Orchestrator) Reset() {
	if o.self == 0 {
		o.self, o.started, o.runner.away = o.host.Self().ID, o.host.Now(), o.host.Now()
	}
	o.planner = placement.NewPlanner(o.host.HashKey())
	o.plan = o.planner.Compute(nil, nil)
	o.reconciler = reconcile.New(o.self)
	o.views = newViews()
	clear(o.runner.published)
	o.rollout.init(o)
	o.scheduler, o.failures, o.jobs = scheduler{o: o}, failures{o: o, due: clock.Never}, jobs{o: o, due: clock.Never}
	o.evacuation = evacuation{o: o, until: clock.Never}
}

// KeyChanged implements controller.Controller.
func (o *Orchestrator) KeyChanged(family schema.FamilyID, name []byte) {
	switch key := string(name); family {
	case schema.FamilyWorkload:
		if schema.IsWorkload(name) {
			o.viewWorkload(key)
		}
	case schema.FamilyEndpoint:
		o.viewEndpoint(key)
	case schema.FamilyDeny:
		o.viewDenial(key)
	case schema.FamilyRollout:
		o.rollout.viewRollout(key)
	}
}

// ClusterChanged implements controller.Controller.
func (o *Orchestrator) ClusterChanged() {
	if o.reconciler != nil {
		o.planChanged()
	}
}

// Tick implements controller.Controller.
func (o *Orchestrator) Tick() {
	if may := o.host.Self().MayStart; may != o.couldStart {
		o.couldStart = may
		o.planChanged()
	}
	o.tickSupervision()
	if o.jobs.due.Reached(o.host.Now()) {
		o.jobs.trigger()
	}
	o.actuate()
}

// Sweep implements controller.Controller.
func (o *Orchestrator) Sweep() {
	if !o.host.Self().Booting {
		o.freshPlan()
		o.reviewDenials()
		o.history.sweep()
		o.ownership.reclaim()
	}
}

// Republish implements controller.Controller.
func (o *Orchestrator) Republish() {
	o.withdrawDenials()
	o.publishEndpoints()
	o.views.runDirty = true
}

// Deadline implements controller.Controller.
func (o *Orchestrator) Deadline() clock.Instant {
	next := min(o.runner.holds, o.supervisionDeadline(), o.evacuation.until, o.jobs.due)
	switch {
	case o.views.planDirty:
		return min(next, o.views.planDue)
	case !o.runner.listed || !o.runner.works():
		return next
	case o.views.runDirty:
		return o.host.Now()
	}
	return min(next, o.reconciler.Deadline(), o.rollout.due, o.failures.due)
}

// member returns a cell, or the zero Member if it is unknown.
func (o *Orchestrator) member(id wire.CellID) controller.Member {
	m, _ := o.host.Member(id)
	return m
}

func hex64(v uint64) string { return fmt.Sprintf("%016x", v) }
